// The steps and writes of a strict job. The API returns all of them, so the browser filters and pages them.

import { pendingSignal } from "../approvals/pending.js";
import { StateBadge } from "../components/badge.js";
import { FilterInput } from "../components/filter.js";
import { Section } from "../components/layout.js";
import { OperationLink, ResourceLink } from "../components/links.js";
import { Notice } from "../components/states.js";
import { Pager, Table, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Folded } from "../gateway/parts.js";
import { formatCount, humanize } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html, useState } from "../lib/ui.js";
import { useExplanation } from "../waits/causes.js";
import { latestSteps, ResolveButton } from "./resolve.js";
import { unappliedCalls } from "./status.js";

/** @import { HistoryEntry, Job } from "./types.js" */

const PAGE_SIZE = 50;
const FREEZE_INTERVAL_MS = 3000;
const RESOLUTIONS = { done: "resolved as done", again: "resolved to run again" };

/** @param {HistoryEntry} entry */
function outcomeOf(entry) {
  if (entry.undone_by) return "undone";
  // "Not done" would suggest that the step still has to run.
  return entry.is_finished && !entry.target && entry.outcome === "not_done" ? "no_write" : entry.outcome;
}

/**
 * Returns a job's history, with the outcome `waiting` for the writes that a freeze holds back. A worker records a
 * write as unknown before it sends it, and keeps that record while it waits for the end of the freeze.
 * @param {Job} job
 * @returns {HistoryEntry[]}
 */
function useEntries({ id, state, attempts, history }) {
  const running = state === "taken" && attempts.at(-1)?.number;
  const isOpen = (/** @type {HistoryEntry} */ entry) =>
    entry.outcome === "unknown" && entry.attempt === running && !entry.is_finished;
  const causes = useExplanation(history.some(isOpen) ? id : null, FREEZE_INTERVAL_MS).data?.causes ?? [];
  if (!causes.some(({ kind }) => kind === "freeze")) return history;

  const isLost = (/** @type {HistoryEntry} */ entry) =>
    causes.some(({ kind, operation }) => kind === "unknown_outcome" && operation === entry.operation);
  return history.map((entry) => (isOpen(entry) && !isLost(entry) ? { ...entry, outcome: "waiting" } : entry));
}

/**
 * A write that needs approval has the same status whatever becomes of its request, so its operation has to say.
 * @param {{operation: string}} props
 */
function Decision({ operation }) {
  const { data } = useApi(`/v1/operations/${operation}`, {}, { intervalMs: Infinity, signal: pendingSignal });
  if (!data?.approval) return null;

  const text = data.cancel_reason === "approval_denied" ? data.detail : "Show the request for approval";
  return html`<div class="small"><a href=${urls.approval(data.approval)}><${Text} value=${text} /></a></div>`;
}

/** @param {{entry: HistoryEntry}} props */
function Outcome({ entry }) {
  const request = entry.outcome === "not_done" && (entry.approval_operation ?? entry.operation);
  const notes = [
    entry.undone_by ? `by entry ${entry.undone_by}` : entry.status && `status ${entry.status}`,
    entry.outcome === "waiting" && "for the end of a freeze",
    entry.undoes && `undoes entry ${entry.undoes}`,
    entry.is_stale && "rejected as stale",
    entry.resolution && RESOLUTIONS[entry.resolution],
  ];
  return html`<${StateBadge} state=${outcomeOf(entry)} />${" "}
    <span class="small muted">${notes.filter(Boolean).join(" · ")}</span>
    ${request && html`<${Decision} operation=${request} />`}`;
}

/** @param {HistoryEntry} entry */
const showName = ({ name, tool }) => [
  name && html`<${Text} value=${name} />`,
  tool &&
    html`<div class="small muted">
      Call of <${Text} mono value=${tool.name} />
      ${tool.conversation && html` by the sub-agent <${Text} mono value=${tool.conversation} />`}
    </div>`,
  // The cluster omits the arguments for a viewer who may not inspect the job.
  tool?.arguments && html`<${Folded} label="Arguments"><${Text} mono ordered value=${tool.arguments} /><//>`,
];

/** @param {HistoryEntry} entry */
const showTarget = ({ target, resource, operation }) => [
  target && html`<${Text} mono value=${target} />`,
  operation &&
    html`<div class="record-links small">
      <${ResourceLink} resource=${resource} /> <${OperationLink} id=${operation} />
    </div>`,
];

/**
 * A step without a write keeps the number of its first attempt, although a later one can run it again.
 * @param {HistoryEntry} entry
 */
const showAttempt = ({ attempt, called_in: latest, target }) =>
  !target && latest && latest > attempt ? `${attempt}, last called in ${latest}` : attempt;

/** @type {{label: string, cell: (entry: HistoryEntry) => unknown, class?: string}[]} */
const COLUMNS = [
  { label: "Entry", cell: (entry) => entry.number, class: "nowrap" },
  { label: "Name", cell: showName },
  { label: "Target", cell: showTarget },
  { label: "Attempt", cell: showAttempt, class: "nowrap" },
  { label: "Outcome", cell: (entry) => html`<${Outcome} entry=${entry} />` },
];

/** @param {{job: Job}} props */
export function UnappliedCalls({ job }) {
  const calls = unappliedCalls(job);
  if (calls.length === 0) return null;

  const title = "Tool calls that were not applied";
  return html`${
    job.state === "finished" &&
    html`<${Notice} tone="warning">The job has finished without the calls below. Check whether they are still needed.<//>`
  }
  <${Section} flush title=${title}
    actions=${calls.length > PAGE_SIZE && html`<span class="small muted">The latest ${PAGE_SIZE}</span>`}>
    <${Table} label=${title} columns=${COLUMNS} rows=${calls.slice(-PAGE_SIZE).reverse()}
      rowKey=${(/** @type {HistoryEntry} */ entry) => entry.number} />
  <//>`;
}

/**
 * @param {HistoryEntry[]} entries
 * @param {(entry: HistoryEntry) => void} onResolve
 */
function actionColumn(entries, onResolve) {
  const steps = latestSteps(entries);
  const cell = (/** @type {HistoryEntry} */ entry) =>
    steps.get(entry.name) === entry && html`<${ResolveButton} entry=${entry} onResolve=${onResolve} />`;
  return { label: "Action", cell, class: "nowrap" };
}

/** @param {{entries: HistoryEntry[], selected: string, onSelect: (outcome: string) => void}} props */
function OutcomeFilter({ entries, selected, onSelect }) {
  // The selected outcome stays visible when its last entry gets another one.
  const counts = new Map([[selected, 0]]).set("", entries.length);
  for (const outcome of entries.map(outcomeOf)) counts.set(outcome, (counts.get(outcome) ?? 0) + 1);

  return html`<div class="segments" role="group" aria-label="Outcome">
    ${[...counts].sort().map(
      ([outcome, count]) => html`<button key=${outcome} type="button" aria-pressed=${outcome === selected}
        onClick=${() => onSelect(outcome)}>${humanize(outcome || "all")} ${formatCount(count)}</button>`,
    )}
  </div>`;
}

/** @param {{job: Job, onResolve?: (entry: HistoryEntry) => void}} props */
export function History({ job, onResolve }) {
  const entries = useEntries(job);
  const [outcome, setOutcome] = useState("");
  const [text, setText] = useState("");
  const pager = usePager(`${outcome} ${text}`);
  if (entries.length === 0) {
    return html`<${Section} title="History"><p class="muted">The job has no recorded steps or writes.</p><//>`;
  }

  // The cursor is an entry's number, so new entries do not shift the later pages.
  const [before, wanted] = [Number(pager.cursor ?? Infinity), text.toLowerCase()];
  const matches = entries.filter(
    (entry) =>
      entry.number < before &&
      (!outcome || outcomeOf(entry) === outcome) &&
      [entry.name, entry.tool?.name, entry.target, entry.resource].some((part) =>
        (part ?? "").toLowerCase().includes(wanted),
      ),
  );
  const rows = matches.slice(-PAGE_SIZE).reverse();
  const next = matches.length > PAGE_SIZE ? String(rows[PAGE_SIZE - 1].number) : null;

  const columns = onResolve ? [...COLUMNS, actionColumn(entries, onResolve)] : COLUMNS;
  const filters = html`<div class="actions">
    <${FilterInput} label="Filter by name or target" value=${text} onChange=${setText} />
    <${OutcomeFilter} entries=${entries} selected=${outcome} onSelect=${setOutcome} />
  </div>`;
  return html`<${Section} flush title="History" actions=${filters}>
    ${
      rows.length > 0
        ? html`<${Table} label="History" columns=${columns} rows=${rows}
          rowKey=${(/** @type {HistoryEntry} */ entry) => entry.number} />`
        : html`<p class="card-body muted">No entry matches the filters.</p>`
    }
    <${Pager} pager=${pager} next=${next} isEmpty=${rows.length === 0} label="Pages of the history" />
  <//>`;
}
