// The resources that a run read, changed and had rejected, followed by its undo plan.

import { Badge } from "../../components/badge.js";
import { Section } from "../../components/layout.js";
import { ResourceLink } from "../../components/links.js";
import { ShortList } from "../../components/short-list.js";
import { Loaded, Notice } from "../../components/states.js";
import { Text } from "../../components/text.js";
import { get } from "../../lib/api.js";
import { humanize, plural } from "../../lib/format.js";
import { usePoll } from "../../lib/poll.js";
import { hasRole } from "../../lib/session.js";
import { html } from "../../lib/ui.js";
import { runJournal } from "../journal.js";
import { KINDS, changedOnlyInJournal, summarize } from "./summary.js";
import { UndoPlan } from "./undo.js";

/** @import { Change } from "./summary.js" */

/** @typedef {{changes: Change[], journalOnly: string[], hasRecords: boolean, isPartial: boolean}} Summary */

const PAGE_SIZE = 1000;
const MAX_PAGES = 5;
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
 * @param {string} run
 */
async function loadRecords(run) {
  if (!hasRole("auditor", "orchestrator")) return undefined;
  return loadPages(...runJournal(run)).catch((error) => {
    if (error.isTransient) throw error;
    return undefined;
  });
}

/**
 * @param {string} run
 * @returns {Promise<Summary>}
 */
async function load(run) {
  // In the other order, a write between the two requests would seem to have no operation.
  const records = await loadRecords(run);
  const operations = await loadPages("/v1/operations", { run });
  return {
    changes: summarize(operations.items, records?.items ?? []),
    journalOnly: operations.isPartial ? [] : changedOnlyInJournal(operations.items, records?.items ?? []),
    hasRecords: Boolean(records?.items.length),
    isPartial: operations.isPartial || Boolean(records?.isPartial),
  };
}

/** @param {Change} change */
const entry = ({ resource, action, detail, count }) => html`<li>
  <${ResourceLink} resource=${resource} />${" "}
  <span class="muted"><${Text} value=${[action, count > 1 && plural(count, "time")].filter(Boolean).join(", ")} /></span>${" "}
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

/** @param {{id: string, isActive: boolean}} props */
export function RunChanges({ id, isActive }) {
  const query = usePoll(id, () => load(id), { intervalMs: isActive ? INTERVAL_MS : Infinity });
  return html`<${Section} title="Reads and changes"><${Loaded} query=${query}>${content}<//><//>
    ${query.data && html`<${UndoPlan} id=${id} isActive=${isActive} summary=${query.data} />`}`;
}
