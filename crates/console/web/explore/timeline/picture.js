// Draws a history: one lane per run, with bars for leases and marks for writes.

import { RunLink } from "../../components/links.js";
import { formatDuration, formatTime } from "../../lib/format.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../../lib/ui.js";
import { OUTSIDE } from "./conflicts.js";
import { OTHER_MEMBER } from "./history.js";
import { LANE_HEIGHT, barLabel, endCaption, layOut, markCaption, widthOf } from "./layout.js";
import { Shape } from "./shapes.js";

/** @import { Mark, Span } from "./history.js" */
/** @import { Layout } from "./layout.js" */
/** @import { Item } from "./index.js" */

const AXIS_HEIGHT = 40;
/** The center line of a lane, from its top. */
const CENTER = 24;
const BAR_HEIGHT = 24;
const CAPTION_Y = 27;

/**
 * @param {Layout} layout
 * @param {string} run
 */
const yOf = (layout, run) => layout.lanes.indexOf(run) * LANE_HEIGHT + CENTER;

/** @param {{run: string}} props */
export const LaneName = ({ run }) =>
  run && run !== OUTSIDE
    ? html`<${RunLink} id=${run} />`
    : html`<span class="muted">${run ? "Outside ringfence" : "No run named"}</span>`;

/** @param {{layout: Layout}} props */
function Axis({ layout: { width, ticks, gaps } }) {
  const dayOf = (/** @type {{at: string} | undefined} */ tick) => tick && formatTime(tick.at).slice(0, 10);
  return html`<svg class="timeline-axis" width=${width} height=${AXIS_HEIGHT} aria-hidden="true">
    ${ticks.map(
      (tick, index) => html`<g transform="translate(${tick.x} 0)">
        <line class="grid-line" y1="21" y2=${AXIS_HEIGHT} />
        ${dayOf(tick) !== dayOf(ticks[index - 1]) && html`<text x="4" y="15">${dayOf(tick)}</text>`}
        <text x="4" y="32">${formatTime(tick.at, { millis: true, date: false })}</text>
      </g>`,
    )}
    ${gaps.map(({ x, ms }) => html`<text class="gap-label" x=${x} y="15">+${formatDuration(ms, 1)}</text>`)}
    <text x=${width - 8} y="15" text-anchor="end">now</text>
  </svg>`;
}

/** @param {{layout: Layout}} props */
function Grid({ layout: { width, lanes, ticks, gaps } }) {
  const height = lanes.length * LANE_HEIGHT;
  return html`<g aria-hidden="true">
    ${gaps.map(({ x }) => html`<rect class="gap" x=${x - 7} width="14" height=${height} />`)}
    ${ticks.map(({ x }) => html`<line class="grid-line" x1=${x} x2=${x} y2=${height} />`)}
    ${lanes.slice(1).map((_, index) => html`<path class="grid-line" d="M0 ${(index + 1) * LANE_HEIGHT + 0.5}h${width}" />`)}
  </g>`;
}

/** @param {{span: Span, layout: Layout}} props */
function Bar({ span, layout: { xOf, width } }) {
  const { fence, waited, queued, granted, ended, reason } = span;
  // An end that is not in the records runs off the edge.
  const start = queued ? xOf(queued) : waited || !granted ? -8 : xOf(granted);
  const end = ended ? xOf(ended) : width + 8;
  const grant = granted ? xOf(granted) : fence === null ? end : start;
  const top = -BAR_HEIGHT / 2;
  const isClean = reason === "released" || reason === "canceled" || reason === OTHER_MEMBER;
  return html`
    ${
      grant > start &&
      html`<rect class="bar-wait" x=${start} y=${top + 3} width=${grant - start} height=${BAR_HEIGHT - 6} rx="3" />
        <text class="wait-label" x=${Math.max(start, 0) + 8} y="4">waiting</text>`
    }
    ${
      fence !== null &&
      html`<rect class="bar-held" x=${grant} y=${top} width=${end - grant} height=${BAR_HEIGHT} rx="4" />
        <text class="bar-label" x=${Math.max(grant, 0) + 8} y="4">${barLabel(span)}</text>`
    }
    ${
      ended &&
      html`<g class=${isClean ? "bar-end" : "bar-end unclean"} transform="translate(${end} 0)">
        ${!isClean && html`<path d="M0 ${top - 2}v${BAR_HEIGHT + 4}" />`}
        <text class="caption" y=${CAPTION_Y}>${endCaption(span)}</text>
      </g>`
    }`;
}

/** @param {{mark: Mark, layout: Layout}} props */
const MarkSymbol = ({ mark, layout }) => html`<g transform="translate(${layout.xOf(mark.record)} 0)">
  <circle class="mark-ring" r="15" />
  <${Shape} kind=${mark.kind} />
  <text class="caption ${mark.kind}" y=${CAPTION_Y}>${markCaption(mark)}</text>
</g>`;

/**
 * A curve from a rejection to the event that caused it.
 * @param {{item: Item, layout: Layout}} props
 */
function CauseLine({ item: { run, record, cause }, layout }) {
  if (!cause || !record) return null;
  const x1 = layout.xOf(cause.record) + (cause.span ? widthOf(barLabel(cause.span)) : 0);
  const y1 = yOf(layout, cause.run);
  const [x2, y2] = [layout.xOf(record), yOf(layout, run)];
  const middle = (x1 + x2) / 2;
  return html`<circle class="cause-dot" cx=${x1} cy=${y1} r="3" />
    <path class="cause-line" d="M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}" />`;
}

/** Returns a ref for the scrolling frame, and the width that it leaves for the plot. */
function usePlotWidth() {
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const element = /** @type {HTMLElement} */ (frame.current);
    const measure = () => setWidth(element.clientWidth - (element.firstElementChild?.clientWidth ?? 0) - 2);
    const observer = new ResizeObserver(() => requestAnimationFrame(measure));
    observer.observe(element);
    measure();
    return () => observer.disconnect();
  }, []);
  return { frame, width };
}

/**
 * The picture is one tab stop, and the arrow keys move through its items in order.
 * @param {{history: import("./history.js").History, items: Item[], selected: Item,
 *   onSelect: (id: string) => void}} props
 */
export function Picture({ history, items, selected, onSelect }) {
  const { frame, width } = usePlotWidth();
  const layout = useMemo(() => layOut(history, width), [history, width]);
  const elementOf = (/** @type {Item} */ { id }) =>
    /** @type {SVGElement | null | undefined} */ (frame.current?.querySelector(`[data-item="${id}"]`));

  // Keeps the selected item in view when the picture is resized or gains older records.
  useLayoutEffect(() => {
    const x = selected.record ? layout.xOf(selected.record) : 0;
    frame.current?.scrollTo(x - width * 0.7, yOf(layout, selected.run) - 4 * LANE_HEIGHT);
  }, [width, items[0].id]);

  /** @param {KeyboardEvent} event */
  function onKeyDown(event) {
    const index = items.indexOf(selected);
    const next = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: items.length - 1 }[event.key];
    if (next === undefined || event.altKey || event.metaKey) return;
    event.preventDefault();
    if (items[next]) elementOf(items[next])?.focus();
  }

  /** @param {Item} item */
  const draw = (item) => html`<g key=${item.id} data-item=${item.id} role="img" aria-label=${item.label}
    class="${item.mark ? `mark ${item.mark.kind}` : "bar"}${item === selected ? " selected" : ""}"
    tabindex=${item === selected ? 0 : -1} transform="translate(0 ${yOf(layout, item.run)})"
    onFocus=${() => onSelect(item.id)}>
    <title>${item.label}</title>
    ${item.mark ? html`<${MarkSymbol} mark=${item.mark} layout=${layout} />` : html`<${Bar} span=${item.span} layout=${layout} />`}
  </g>`;

  return html`<div class="timeline" ref=${frame}>
    <div class="timeline-corner">Run</div>
    <${Axis} layout=${layout} />
    <ul class="plain-list timeline-lanes">
      ${layout.lanes.map(
        (run) => html`<li key=${run} style=${{ height: `${LANE_HEIGHT}px` }}>
          <${LaneName} run=${run} />
        </li>`,
      )}
    </ul>
    <svg class="timeline-plot" width=${layout.width} height=${layout.lanes.length * LANE_HEIGHT} role="group"
      aria-label="Leases and writes in journal order. Use the left and right arrow keys to move between them."
      onKeyDown=${onKeyDown}>
      <${Grid} layout=${layout} />
      <g>${items.map((item) => html`<${CauseLine} item=${item} layout=${layout} />`)}</g>
      <g>${items.filter((item) => item.span).map(draw)}</g>
      <g>${items.filter((item) => item.mark).map(draw)}</g>
    </svg>
  </div>`;
}
