// The plan of `ringfence run undo`, as far as the cluster's records show it.

import { Badge } from "../../components/badge.js";
import { Section } from "../../components/layout.js";
import { OperationLink, ResourceLink, RunLink } from "../../components/links.js";
import { ShortList } from "../../components/short-list.js";
import { Loaded, Notice } from "../../components/states.js";
import { Pager, usePager } from "../../components/table.js";
import { Text } from "../../components/text.js";
import { Time } from "../../components/time.js";
import { Diff } from "../../gateway/diff.js";
import { get } from "../../lib/api.js";
import { usePoll } from "../../lib/poll.js";
import { hasRole } from "../../lib/session.js";
import { html, useState } from "../../lib/ui.js";

/** @import { Page } from "../types.js" */
/** @import { Summary } from "./index.js" */

/** @typedef {{run?: string, run_name?: string, operation: string, at: string}} Writer */
/**
 * @typedef {{resource: string, verdict: string, later_writer?: Writer, reason?: string, lost?: string,
 *   command?: string, diff?: string[]}} Item
 */
/** @typedef {{id: string, isActive: boolean, summary: Summary}} Props */

/** @type {Record<string, [string, import("../../components/badge.js").Tone]>} */
const VERDICTS = {
  restore: ["Restore", "info"],
  delete: ["Delete", "info"],
  as_before: ["Already as before", "success"],
  changed: ["Changed since", "warning"],
  irreversible: ["Cannot be undone", "danger"],
};
const JOURNAL_ONLY = "only the journal has a record of this write";

/**
 * Skips empty pages, which the API returns for operations that changed nothing.
 * @param {string} run
 * @param {string | null} [cursor]
 * @returns {Promise<Page<Item>>}
 */
async function loadPage(run, cursor) {
  const page = await get(`/v1/runs/${encodeURIComponent(run)}/undo`, { cursor });
  return page.items.length === 0 && page.next_cursor ? loadPage(run, page.next_cursor) : page;
}

/** @param {Writer} writer */
const laterWriter = ({ run, run_name: name, operation, at }) => html`<p>
  Later writer: ${run && html`<${RunLink} id=${run} name=${name} />, `}
  operation <${OperationLink} id=${operation} />, <${Time} value=${at} />
</p>`;

/** @param {Item} item */
function entry({ resource, verdict, later_writer: writer, reason, lost, command, diff }) {
  const [label, tone] = VERDICTS[verdict] ?? [verdict];
  return html`<li class="stack tight">
    <p>
      <${Badge} tone=${tone}>${label}<//> <${ResourceLink} resource=${resource} />
      ${reason && html`: <${Text} value=${reason} />`}
    </p>
    ${writer && laterWriter(writer)}
    ${lost && html`<p class="tone-warning">Not restored: <${Text} value=${lost} /></p>`}
    ${command && html`<p>Instead, run <code><${Text} ordered value=${command} /></code></p>`}
    ${diff && diff.length > 0 && html`<${Diff} lines=${diff} />`}
  </li>`;
}

/** @param {{id: string, isActive: boolean}} props */
const Instructions = ({ id, isActive }) => html`<p>
  ${isActive && html`The run is active, so end it first with <code>ringfence run revoke ${id} --reason REASON</code>. `}
  To make these changes, run <code>ringfence run undo ${id} --apply</code>. The command also
  checks for changes made outside the gateway, which this page cannot see.
</p>`;

/** @param {Props} props */
function Plan({ id, isActive, summary: { journalOnly, hasRecords, isPartial } }) {
  const pager = usePager(id);
  const key = JSON.stringify([id, isActive, pager.cursor]);
  const query = usePoll(key, () => loadPage(id, pager.cursor), { intervalMs: Infinity });

  /** @param {Page<Item>} page */
  function content({ items, next_cursor: next }) {
    const irreversible = journalOnly.map((resource) => ({
      resource,
      verdict: "irreversible",
      reason: JOURNAL_ONLY,
    }));
    const entries = [...items, ...(next ? [] : irreversible)].map(entry);
    return html`
      ${
        entries.length > 0
          ? html`<${ShortList} class="stack" noun="objects on this page" limit=${20} items=${entries} />`
          : html`<p class="muted">${pager.cursor ? "No more objects." : "No changes were found."}</p>`
      }
      <${Pager} pager=${pager} next=${next} label="Pages of the undo preview" />`;
  }

  return html`
    <${Instructions} id=${id} isActive=${isActive} />
    ${
      (isPartial || !hasRecords) &&
      html`<${Notice} tone="warning">This list may lack writes that only the journal knows, which cannot be undone.<//>`
    }
    <${Loaded} query=${query}>${content}<//>
    ${!hasRole("approver") && html`<p class="hint">Only approvers see the diffs.</p>`}`;
}

/**
 * A plan reads the history of every object, so it is loaded on request and has no timer.
 * @param {Props} props
 */
export function UndoPlan(props) {
  const [requests, setRequests] = useState(0);
  const button = html`<button type="button" class="button small" onClick=${() => setRequests(requests + 1)}>
    ${requests > 0 ? "Reload preview" : "Show preview"}
  </button>`;
  return html`<${Section} title="Undo" actions=${button}>
    ${
      requests > 0
        ? html`<${Plan} key=${requests} ...${props} />`
        : html`<p class="muted">The preview shows which of this run's changes can be put back. Viewing it changes nothing.</p>`
    }
  <//>`;
}
