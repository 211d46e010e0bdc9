// Places a history on a compressed time axis: events keep their order and get the room that their labels need.

import { endReason } from "../records.js";

/** @import { AuditRecord } from "../types.js" */
/** @import { History, Mark, Span } from "./history.js" */

export const LANE_HEIGHT = 60;
const MARGIN = 20;
const MIN_STEP = 28;
const OPEN_END = 36;
const CHARACTER_WIDTH = 6.4;
const TICK_WIDTH = 96;
/** A longer pause between two events is drawn as a break in the axis. */
const MIN_GAP_MS = 5000;
const GAP_WIDTH = TICK_WIDTH;
const MAX_CAPTION = 24;

/**
 * @typedef {object} Layout
 * @property {number} width
 * @property {string[]} lanes Run IDs, in order of first appearance.
 * @property {(record: AuditRecord) => number} xOf
 * @property {{ x: number, at: string }[]} ticks
 * @property {{ x: number, ms: number }[]} gaps
 */

/** @param {string} text */
export const widthOf = (text) => text.length * CHARACTER_WIDTH + 12;

/** @param {Span} span */
export const barLabel = (span) => `fence ${span.fence}`;

/** @param {Span} span */
export const endCaption = (span) => endReason(span.reason ?? "");

/**
 * Returns the words under a mark. An error code comes from a target, so other text is left to the details.
 * @param {Mark} mark
 */
export function markCaption({ kind, record: { error }, records }) {
  const isCode = kind !== "unknown" && error && error.length <= MAX_CAPTION && /^\w+$/.test(error);
  const word = isCode ? error : kind === "conflict" ? "rejected" : kind;
  return records.length > 1 ? `${word} ×${records.length}` : word;
}

/**
 * @typedef {object} Point
 * @property {import("./late-receipts.js").PlacedRecord} record
 * @property {string} run
 * @property {string} [caption] Centered under the lane.
 * @property {string} [label] Drawn in the bar that starts here.
 */

/**
 * Returns the points in sequence order. Those of one log entry, such as a release and the grant that it
 * unblocks, share a column.
 * @param {History} history
 */
function columnsOf({ spans, marks }) {
  /** @type {Point[]} */
  const points = marks.map((mark) => ({ record: mark.record, run: mark.run, caption: markCaption(mark) }));
  for (const span of spans) {
    const { run, queued, granted, ended } = span;
    if (queued) points.push({ record: queued, run, label: "waiting" });
    if (granted) points.push({ record: granted, run, label: barLabel(span) });
    if (ended) points.push({ record: ended, run, caption: endCaption(span) });
  }
  points.sort((a, b) => a.record.seq - b.record.seq);
  /** @type {Point[][]} */
  const columns = [];
  for (const point of points) {
    const column = columns.at(-1);
    const isSideEffect = !point.record.principal && column?.[0].record.at === point.record.at;
    if (isSideEffect && column?.every(({ run }) => run !== point.run)) column.push(point);
    else columns.push([point]);
  }
  return columns;
}

/**
 * @param {History} history
 * @param {number} minWidth The picture is stretched to at least this width, in pixels.
 * @returns {Layout}
 */
export function layOut(history, minWidth) {
  const columns = columnsOf(history);
  const earlier = history.spans.filter((span) => !span.queued && !span.granted);
  const barEnds = new Map(earlier.map((span) => [span.run, widthOf(barLabel(span)) + 12]));
  const captionEnds = new Map();
  let previousTime = NaN;
  const pauses = columns.map(([{ record }]) => {
    if (record.isMoved) return 0;
    const pause = Date.parse(record.at) - previousTime;
    previousTime = Date.parse(record.at);
    return pause || 0;
  });
  let x = MARGIN - MIN_STEP;
  const positions = columns.map((column, index) => {
    x += pauses[index] >= MIN_GAP_MS ? GAP_WIDTH : MIN_STEP;
    for (const { run, caption } of column) {
      x = Math.max(
        x,
        barEnds.get(run) ?? 0,
        caption ? (captionEnds.get(run) ?? 0) + widthOf(caption) / 2 : 0,
      );
    }
    for (const { run, caption, label } of column) {
      if (caption) captionEnds.set(run, x + widthOf(caption) / 2);
      if (label) barEnds.set(run, x + widthOf(label) + 12);
    }
    return x;
  });
  const natural = Math.max(x + OPEN_END, ...barEnds.values(), ...captionEnds.values()) + 8;
  const width = Math.max(Math.ceil(natural), minWidth);
  const xs = positions.map((position) => Math.round((position * width) / natural));

  const bySeq = new Map(
    columns.flatMap((column, index) => column.map(({ record }) => [record.seq, xs[index]])),
  );
  /** @type {Layout["ticks"]} */
  const ticks = [];
  xs.forEach((tick, index) => {
    const hasRoom = tick - (ticks.at(-1)?.x ?? -Infinity) >= TICK_WIDTH && tick + TICK_WIDTH - 12 <= width;
    const { at, isMoved } = columns[index][0].record;
    if (hasRoom && !isMoved) ticks.push({ x: tick, at });
  });
  return {
    width,
    lanes: [...new Set([...earlier, ...columns.flat()].map(({ run }) => run))],
    xOf: (record) => bySeq.get(record.seq) ?? 0,
    ticks,
    gaps: pauses.flatMap((ms, index) =>
      ms >= MIN_GAP_MS ? [{ x: (xs[index - 1] + xs[index]) / 2, ms }] : [],
    ),
  };
}
