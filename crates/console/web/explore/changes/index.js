// The resources that a run or a job read, changed and had rejected, followed by its undo plan.

import { Badge } from "../../components/badge.js";
import { Section } from "../../components/layout.js";
import { ResourceLink } from "../../components/links.js";
import { ShortList } from "../../components/short-list.js";
import { Loaded, Notice } from "../../components/states.js";
import { Text } from "../../components/text.js";
import { Time } from "../../components/time.js";
import { gatewayCall } from "../../gateway/call.js";
import { get } from "../../lib/api.js";
import { humanize, plural } from "../../lib/format.js";
import { usePoll } from "../../lib/poll.js";
import { hasRole } from "../../lib/session.js";
import { html } from "../../lib/ui.js";
import { runJournal } from "../journal.js";
import { mergeRecords } from "../records.js";
import { Conflicts } from "../written.js";
import { KINDS, changedOnlyInJournal, summarize } from "./summary.js";
import { UndoPlan } from "./undo.js";

/** @import { AuditRecord } from "../types.js" */
/** @import { Change } from "./summary.js" */

/** @typedef {{changes: Change[], conflicts: AuditRecord[], journalOnly: string[], hasRecords: boolean,
 *   isPartial: boolean, usesGateway: boolean}} Summary */

const PAGE_SIZE = 1000;
const MAX_PAGES = 5;
/** Also after a run's end, because receipts arrive late. */
const INTERVAL_MS = 30_000;

/** @type {Record<string, import("../../components/badge.js").Tone>} */
const TONES = {
  changed: "success",
  unknown: "warning",
  pending: "info",
  failed: "danger",
  rejected: "danger",
};

/**
 * @param {string} path
 * @param {import("../../lib/api.js").Params} params
 */
async function loadPages(path, params) {
  const items = [];
  let cursor = null;
  for (let pages = 0; pages === 0 || (cursor && pages < MAX_PAGES); pages++) {
    const page = await get(path, { ...params, limit: PAGE_SIZE, cursor });
    items.push(...page.items);
    cursor = page.next_cursor;
  }
  return { items, isPartial: Boolean(cursor) };
}

/**
 * An orchestrator may read the journal only of its own runs.
 * @template T
 * @param {() => Promise<T>} read
 */
async function fromJournal(read) {
  if (!hasRole("auditor", "orchestrator")) return undefined;
  return read().catch((error) => {
    if (error.isTransient) throw error;
    return undefined;
  });
}

/**
 * @param {string} id A run or a job.
 * @param {string[]} runs
 * @returns {Promise<Summary>}
 */
async function load(id, runs) {
  // In the other order, a write between the two requests would seem to have no operation.
  const journals = await Promise.all(runs.map((run) => fromJournal(() => loadPages(...runJournal(run)))));
  const lists = await Promise.all(runs.map((run) => loadPages("/v1/operations", { run })));
  const history = await fromJournal(() => get("/v1/history", { run: id }));

  const records = mergeRecords(...journals.map((journal) => journal?.items ?? []));
  const operations = lists.flatMap((list) => list.items);
  const lacksOperations = lists.some((list) => list.isPartial);
  return {
    changes: summarize(operations, records, history?.leases),
    conflicts: records.filter((record) => record.conflicts?.length),
    journalOnly: lacksOperations ? [] : changedOnlyInJournal(operations, records),
    hasRecords: records.length > 0,
    isPartial:
      lacksOperations || journals.some((journal) => journal?.isPartial) || Boolean(history?.truncated),
    usesGateway: operations.some((operation) => gatewayCall(operation.command)),
  };
}

/** @param {Change} change */
const entry = ({ resource, action, detail, written, count }) => html`<li>
  <${ResourceLink} resource=${resource} />${" "}
  <span class="muted"><${Text} value=${[action, written, count > 1 && plural(count, "time")].filter(Boolean).join(", ")} /></span>${" "}
  ${detail && html`<span class="tone-warning">(<${Text} value=${detail} />)</span>`}
</li>`;

/** @param {{kind: string, changes: Change[]}} props */
const Group = ({ kind, changes }) =>
  changes.length > 0 &&
  html`<div class="changes" role="group" aria-label=${humanize(kind)}>
    <${Badge} tone=${TONES[kind]}>${humanize(kind)}<//>
    <${ShortList} class="stack tight" noun="entries" limit=${5} items=${changes.map(entry)} />
  </div>`;

/** @param {Summary} summary */
const content = ({ changes, hasRecords, isPartial }) => html`
  ${
    isPartial &&
    html`<${Notice} tone="warning">This list covers only the start of the run. <code>ringfence run changes</code> prints all of it.<//>`
  }
  ${KINDS.map((kind) => html`<${Group} key=${kind} kind=${kind} changes=${changes.filter((change) => change.kind === kind)} />`)}
  ${changes.length === 0 && html`<p class="muted">None recorded.</p>`}
  ${
    !hasRecords &&
    html`<p class="hint">
      Reads, leases, receipts and some rejections are missing, because${" "}
      ${hasRole("auditor") ? "the journal has no record of this run" : "you cannot read this run's journal"}.
    </p>`
  }`;

/** @param {AuditRecord} record */
const conflict = (record) => html`<li key=${record.seq}>
  <${Text} value=${record.action ?? "A write"} /> on <${ResourceLink} resource=${record.resource} /> was rejected at${" "}
  <${Time} value=${record.at} />.
  <${Conflicts} record=${record} />
</li>`;

/**
 * For a job, `runs` are its own and those of its attempts.
 * @param {{id: string, runs?: string[], isActive: boolean}} props
 */
export function RunChanges({ id, runs = [id], isActive }) {
  const key = JSON.stringify([runs, isActive]);
  const query = usePoll(id, () => load(id, runs), {
    intervalMs: INTERVAL_MS,
    signal: () => key,
  });
  const summary = query.data;

  return html`<${Section} title="Reads and changes"><${Loaded} query=${query}>${content}<//><//>
    ${
      Boolean(summary?.conflicts.length) &&
      html`<${Section} title="Conflicts">
        <${ShortList} class="stack" noun="conflicts" items=${summary?.conflicts.toReversed().map(conflict)} />
      <//>`
    }
    ${summary?.usesGateway && html`<${UndoPlan} id=${id} isActive=${isActive} summary=${summary} />`}`;
}
