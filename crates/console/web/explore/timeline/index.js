// The timeline of a resource: a picture, the explanations of its conflicts, and an equivalent table.

import { Section } from "../../components/layout.js";
import { EmptyState, Loaded } from "../../components/states.js";
import { Table } from "../../components/table.js";
import { Text } from "../../components/text.js";
import { Time } from "../../components/time.js";
import { formatTime, plural, shortId } from "../../lib/format.js";
import { useRunNames } from "../../lib/run-names.js";
import { html, useMemo, useState } from "../../lib/ui.js";
import { LoadOlderButton, useJournal } from "../journal.js";
import { subtreeRoot } from "../queries.js";
import { RecordLinks } from "../record-table.js";
import { narrowTo } from "../written.js";
import { OUTSIDE } from "./conflicts.js";
import { useEvidence } from "./evidence.js";
import { explainMark, explainSpan } from "./explain.js";
import { reconstruct } from "./history.js";
import { LaneName, Picture } from "./picture.js";
import { usePoolWaits } from "./pool-waits.js";
import { MarkIcon, SHAPES } from "./shapes.js";

/** @import { AuditRecord, Holder, Waiter } from "../types.js" */
/** @import { History, Mark, Span } from "./history.js" */

/**
 * A bar or a mark, with its explanation.
 * @typedef {object} Item
 * @property {string} id
 * @property {string} run
 * @property {AuditRecord} [record] A mark's record, or the first loaded record of a bar.
 * @property {Span} [span]
 * @property {Mark} [mark]
 * @property {string} text
 * @property {string} label The text with its run and time.
 * @property {import("./explain.js").Explanation["cause"]} [cause]
 */

const PAGE_SIZE = 100;
const MAX_CONFLICTS = 5;
const OWN_TIMELINES = "Leases and writes on resources within this scope are on their own timelines.";

/**
 * @param {History} history
 * @param {(run: string) => string | null} findName
 * @returns {Item[]} In journal order.
 */
function itemsOf(history, findName) {
  /** @param {string} run */
  function nameOf(run) {
    if (run === OUTSIDE) return "an outside writer";
    const name = run && findName(run);
    return name ? `“${name}”` : shortId(run) || "an unnamed run";
  }
  const bars = history.spans.map((span) => {
    const record = span.queued ?? span.granted ?? span.ended;
    return { id: span.lease, run: span.run, record, span, text: explainSpan(span) };
  });
  const marks = history.marks.map((mark) => {
    const { run, record, records } = mark;
    return { id: records[0].hash, run, record, mark, ...explainMark(mark, history, nameOf) };
  });
  return [...bars, ...marks]
    .sort((a, b) => (a.record?.seq ?? 0) - (b.record?.seq ?? 0))
    .map((item) => {
      const time = item.record ? ` at ${formatTime(item.record.at, { millis: true })}` : "";
      return { ...item, label: `${nameOf(item.run)}${time}: ${item.text}` };
    });
}

/** @param {{item: Item}} props */
const ItemIcon = ({ item: { mark, span } }) =>
  mark
    ? html`<${MarkIcon} kind=${mark.kind} />`
    : html`<span class="swatch ${span?.fence === null ? "wait" : "held"}" />`;

/** @param {{item: Item}} props */
const ItemLinks = ({ item }) =>
  html`<${RecordLinks} record=${item.mark?.record ?? { lease: item.span?.lease }} />`;

/** @param {{item: Item}} props */
const Note = ({ item }) => html`
  <${ItemIcon} item=${item} />
  <div>
    <${Text} value=${item.text} />
    <div class="record-links small muted">
      ${item.run && html`<${LaneName} run=${item.run} />`}
      ${item.record && html`<${Time} millis value=${item.record.at} />`}
      <${ItemLinks} item=${item} />
    </div>
  </div>`;

/** @param {{marks: Mark[]}} props */
function Legend({ marks }) {
  const kinds = new Set(/** @type {const} */ (["accepted", "replayed", "rejected"]));
  return html`<ul class="plain-list legend" aria-label="Legend">
    <li><span class="swatch held" />Lease held</li>
    <li><span class="swatch wait" />Waiting</li>
    ${[...new Set([...kinds, ...marks.map((mark) => mark.kind)])].map(
      (kind) => html`<li><${MarkIcon} kind=${kind} />${SHAPES[kind].label}</li>`,
    )}
    <li><span class="swatch cause" />Cause of a conflict</li>
  </ul>`;
}

/** @param {{history: History, items: Item[]}} props */
function ExplainedPicture({ history, items }) {
  const [selectedId, select] = useState("");
  const conflicts = items.filter(({ mark }) =>
    ["rejected", "conflict", "overwrite"].includes(mark?.kind ?? ""),
  );
  const shown = conflicts.slice(-MAX_CONFLICTS);
  const selected = items.find(({ id }) => id === selectedId) ?? shown.at(-1) ?? items[items.length - 1];
  return html`
    <${Picture} history=${history} items=${items} selected=${selected} onSelect=${select} />
    <${Legend} marks=${history.marks} />
    <ul class="plain-list notes" aria-label="Explanations">
      ${(shown.includes(selected) ? shown : [selected, ...shown]).map(
        (item) =>
          html`<li key=${item.id} class=${item === selected ? "selected" : null}><${Note} item=${item} /></li>`,
      )}
      ${conflicts.length > shown.length && html`<li class="muted">The table explains ${plural(conflicts.length - shown.length, "earlier conflict")}.</li>`}
    </ul>`;
}

/** @type {{label: string, cell: (item: Item) => unknown}[]} */
const COLUMNS = [
  { label: "Time", cell: ({ record }) => (record ? html`<${Time} millis value=${record.at} />` : "Earlier") },
  { label: "Run", cell: ({ run }) => run && html`<${LaneName} run=${run} />` },
  {
    label: "Event",
    cell: (item) =>
      html`<div class="record-event"><${ItemIcon} item=${item} /><${Text} value=${item.text} /></div>`,
  },
  {
    label: "Ended",
    cell: ({ span }) => span?.ended && html`<${Time} millis date=${false} value=${span.ended.at} />`,
  },
  { label: "Objects", cell: (item) => html`<${ItemLinks} item=${item} />` },
];

/**
 * @param {{resource: string, excerpt: import("../journal.js").Excerpt, holders: Holder[], waiters: Waiter[],
 *   asTable: boolean}} props
 */
function Content({ resource, excerpt: { records: own, olderCursor }, holders, waiters, asTable }) {
  const { records, hasFailed: lacksEnds } = usePoolWaits(own, waiters);
  const findName = useRunNames();
  const earlier = olderCursor ? holders : [];
  const { evidence, hasFailed } = useEvidence(records);
  const history = useMemo(
    () =>
      reconstruct(
        records.map((record) => narrowTo(record, resource)),
        earlier,
        evidence,
      ),
    [records, evidence, earlier.map(({ lease }) => lease).join()],
  );
  const items = itemsOf(history, findName);
  if (items.length === 0 && !olderCursor && subtreeRoot(resource)) {
    return html`<${EmptyState} icon="activity" title="No leases recorded on this whole scope">${OWN_TIMELINES}<//>`;
  }
  if (items.length === 0) {
    return html`<${EmptyState} icon="activity" title="No leases or writes ${olderCursor ? "in the newest records" : "recorded"}">
      ${olderCursor ? "Load older records." : html`Check the spelling, or try <code>ringfence lease exec --scope '${resource}' -- true</code>.`}
    <//>`;
  }
  return html`<div>
    ${asTable ? html`<${Table} label="Timeline" columns=${COLUMNS} rows=${items.toReversed()} />` : html`<${ExplainedPicture} history=${history} items=${items} />`}
    <p class="card-note">
      ${olderCursor ? "The newest" : "All"} ${plural(records.length, "record")}, in journal order and not to scale.
      Receipts arrive late, so a write's time is that of its receipt and its position is approximate.
      Unreported writes are missing.
      ${hasFailed && html`${" "}<strong>Overwrites and reads could not be loaded, so some may not be marked.</strong>`}
      ${lacksEnds && html`${" "}<strong>The end of a wait for a pool could not be loaded.</strong>`}
      ${subtreeRoot(resource) && ` ${OWN_TIMELINES}`}
    </p>
  </div>`;
}

/** @param {{resource: string, holders: Holder[], waiters: Waiter[]}} props */
export function Timeline({ resource, holders, waiters }) {
  const journal = useJournal("/v1/audit", { resource, limit: PAGE_SIZE });
  const [asTable, setAsTable] = useState(false);
  const actions = html`<div class="actions">
    <${LoadOlderButton} journal=${journal} />
    <div class="segments" role="group" aria-label="View">
      <button type="button" aria-pressed=${!asTable} onClick=${() => setAsTable(false)}>Picture</button>
      <button type="button" aria-pressed=${asTable} onClick=${() => setAsTable(true)}>Table</button>
    </div>
  </div>`;
  return html`<${Section} flush title="Timeline" actions=${actions}>
    <${Loaded} query=${journal} role="auditor" what="the timeline">
      ${() => html`<${Content} resource=${resource} excerpt=${journal.data} holders=${holders} waiters=${waiters} asTable=${asTable} />`}
    <//>
  <//>`;
}
