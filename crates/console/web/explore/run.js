// The page of one run.

import { StateBadge } from "../components/badge.js";
import { DefinitionList, PageHeader, Section } from "../components/layout.js";
import { LeaseLink, OperationLink, ResourceLink } from "../components/links.js";
import { EmptyState, Loaded, NeedsRole } from "../components/states.js";
import { Pager, Table, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago, Countdown, Time } from "../components/time.js";
import { JobButton } from "../jobs/button.js";
import { shortId } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { useRunNames } from "../lib/run-names.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { PastWaits } from "../waits/history.js";
import { Why } from "../waits/why.js";
import { RevokeRunButton } from "./actions.js";
import { RunChanges } from "./changes/index.js";
import { DialogHost } from "./dialog-host.js";
import { LeaseScopes } from "./lease-scopes.js";
import { runJournal, useJournal } from "./journal.js";
import { useRun } from "./queries.js";
import { JournalTable } from "./record-table.js";
import { endReason } from "./records.js";

/** @import { Lease, Operation, Page, Run } from "./types.js" */

const PAGE_SIZE = 10;
const INTERVAL_MS = 10_000;

/**
 * A run that commands share stays active between them, and can be undone then.
 * @param {Run | null} run
 */
const canWrite = (run) => run?.state === "active" && run.labels?.exec_command !== "none";

/** @param {{labels: Run["labels"]}} props */
export const Labels = ({ labels }) => html`<div class="labels">
  ${Object.entries(labels ?? {}).map(([name, value]) => html`<span><${Text} value="${name}=${value}" /></span>`)}
</div>`;

/** @param {{run: Run, receivedAt: number}} props */
const Details = ({ run, receivedAt }) =>
  html`<${Section} title="Details"><${DefinitionList} items=${[
    ["ID", html`<span class="mono">${run.id}</span>`],
    ["Created", html`<${Time} value=${run.created_at} /> <span class="muted">by</span> ${run.created_by}`],
    [
      "Time left",
      run.state === "active" && html`<${Countdown} ms=${run.expires_in_ms} receivedAt=${receivedAt} />`,
    ],
    ["End reason", run.reason && html`<${Text} value=${run.reason} />`],
    ["Authority", run.authority === "propose" ? "Propose only" : "Write"],
    [
      "Allowed scopes",
      run.allow ? html`<${Text} mono value=${run.allow.join(", ") || "None"} />` : "Any that policy allows",
    ],
    ["Labels", Object.keys(run.labels ?? {}).length > 0 && html`<${Labels} labels=${run.labels} />`],
  ]} /><//>`;

/** @type {{label: string, cell: (lease: Lease) => unknown}[]} */
const LEASE_COLUMNS = [
  { label: "Lease", cell: (lease) => html`<${LeaseLink} id=${lease.id} />` },
  { label: "Scope", cell: (lease) => html`<${LeaseScopes} lease=${lease} />` },
  {
    label: "Mode",
    cell: ({ write_set: fixed, pool = [] }) =>
      [...new Set([...fixed, ...pool].map(({ mode }) => mode))].join(", "),
  },
  { label: "Fence", cell: (lease) => lease.fence },
  { label: "Purpose", cell: (lease) => lease.purpose && html`<${Text} value=${lease.purpose} />` },
  {
    label: "State",
    cell: (lease) => html`<${StateBadge} state=${lease.state} /> ${lease.reason && endReason(lease.reason)}`,
  },
];

/** @type {{label: string, cell: (operation: Operation) => unknown}[]} */
const OPERATION_COLUMNS = [
  { label: "Operation", cell: (operation) => html`<${OperationLink} id=${operation.id} />` },
  { label: "Resource", cell: (operation) => html`<${ResourceLink} resource=${operation.resource} />` },
  { label: "Action", cell: (operation) => html`<${Text} value=${operation.action} />` },
  { label: "Claimed", cell: (operation) => html`<${Ago} value=${operation.created_at} />` },
  { label: "State", cell: (operation) => html`<${StateBadge} state=${operation.state} />` },
];

/** @param {{title: string, path: string, run: string, columns: unknown[], empty: string}} props */
function RunObjects({ title, path, run, columns, empty }) {
  const pager = usePager();
  const query = useApi(path, { run, limit: PAGE_SIZE, cursor: pager.cursor }, { intervalMs: INTERVAL_MS });
  return html`<${Section} flush title=${title} actions=${html`<span class="small muted">Oldest first</span>`}>
    <${Loaded} query=${query}>${(/** @type {Page<unknown>} */ { items, next_cursor: next }) => html`<div>
      ${
        items.length > 0
          ? html`<${Table} compact label=${title} columns=${columns} rows=${items} />`
          : html`<p class="card-body muted">${next ? "None on this page." : empty}</p>`
      }
      <${Pager} pager=${pager} next=${next} isEmpty=${items.length === 0} label="Pages of ${title.toLowerCase()}" />
    </div>`}<//>
  <//>`;
}

/** @param {{id: string}} props */
function RunJournal({ id }) {
  const [path, filter] = runJournal(id);
  const journal = useJournal(path, { ...filter, limit: 100 });
  return html`<${JournalTable} journal=${journal}>The journal retains no record of this run in your tenant.<//>`;
}

/** @param {{id: string}} props */
export function RunPage({ id }) {
  const query = useRun(id, INTERVAL_MS);
  const run = query.data;
  const nameOf = useRunNames();
  const name = run === null ? nameOf(id) : run?.name;
  return html`
    <${PageHeader} title=${name ?? `Run ${shortId(id)}`} parent=${{ href: urls.runs(), label: "Runs" }}
      badge=${run && !query.stale && html`<${StateBadge} state=${run.state} />`}>
      ${run && html`<${JobButton} run=${run} /><${RevokeRunButton} run=${run} />`}
    <//>
    ${run?.state === "active" && html`<${Why} id=${id} />`}
    <${Loaded} query=${query}>${() =>
      run
        ? html`<${Details} run=${run} receivedAt=${query.receivedAt} />`
        : html`<div class="card"><${EmptyState} icon="search" title="This run is not available">
          It belongs to another tenant, or it ended and is no longer retained. The journal outlasts it.
        <//></div>`}<//>
    ${run !== undefined && html`<${RunChanges} id=${id} isActive=${canWrite(run)} />`}
    <${PastWaits} filter=${{ run: id }} state=${run?.state} />
    ${
      run &&
      html`<${RunObjects} title="Leases" path="/v1/leases" run=${id} columns=${LEASE_COLUMNS}
        empty="The run has no current or recent leases." />
      <${RunObjects} title="Operations" path="/v1/operations" run=${id} columns=${OPERATION_COLUMNS}
        empty="The run has claimed no operations." />`
    }
    <${Section} flush title="Journal">
      ${hasRole("auditor", "orchestrator") ? html`<${RunJournal} id=${id} />` : html`<${NeedsRole} role="auditor" what="the journal" />`}
    <//>
    <${DialogHost} />`;
}
