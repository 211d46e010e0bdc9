// The page of one lease.

import { StateBadge } from "../components/badge.js";
import { DefinitionList, PageHeader, Section } from "../components/layout.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { EmptyState, Loaded, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { Text } from "../components/text.js";
import { Countdown, Time } from "../components/time.js";
import { formatActions, formatDuration, shortId } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { PastWaits } from "../waits/history.js";
import { Why } from "../waits/why.js";
import { ReleaseLeaseButton, RevokeLeaseButton, isCreator } from "./actions.js";
import { DialogHost } from "./dialog-host.js";
import { memberCount } from "./lease-scopes.js";
import { useRun } from "./queries.js";
import { endReason } from "./records.js";

/** @import { Lease, WriteSetEntry } from "./types.js" */

/** @type {{label: string, cell: (entry: WriteSetEntry) => unknown}[]} */
const WRITE_SET_COLUMNS = [
  { label: "Scope", cell: (entry) => html`<${ResourceLink} resource=${entry.scope} />` },
  { label: "Mode", cell: (entry) => entry.mode },
  { label: "Actions", cell: (entry) => formatActions(entry.actions) },
];

/** @param {{title: string, entries?: WriteSetEntry[]}} props */
const Entries = ({ title, entries = [] }) =>
  entries.length > 0 &&
  html`<${Section} flush title=${title}><${Table} label=${title} columns=${WRITE_SET_COLUMNS} rows=${entries} /><//>`;

/** @param {string[]} scopes */
const links = (scopes) => scopes.map((scope) => html`<div><${ResourceLink} resource=${scope} /></div>`);

/** @param {{lease: Lease, receivedAt: number}} props */
const Details = ({ lease, receivedAt }) => html`<div class="columns">
  <${Section} title="Details"><${DefinitionList} items=${[
    ["Run", html`<${RunLink} id=${lease.run} />`],
    ["Fence", lease.fence],
    ["Chosen from the pool", lease.chosen && links(lease.members ?? [lease.chosen])],
    ["Skipped as frozen or forbidden", lease.skipped && links(lease.skipped)],
    ["Queue position", lease.queue_position],
    ["Purpose", lease.purpose && html`<${Text} value=${lease.purpose} />`],
    ["Ended by", lease.reason && endReason(lease.reason)],
    ["End fence", lease.end_fence],
    [
      lease.state === "waiting" ? "Wait ends in" : "Time left",
      lease.state !== "ended" && html`<${Countdown} ms=${lease.expires_in_ms} receivedAt=${receivedAt} />`,
    ],
    ["Granted", lease.granted_at && html`<${Time} value=${lease.granted_at} />`],
    ["Waited", lease.waited_ms > 0 && formatDuration(lease.waited_ms)],
    ["TTL", formatDuration(lease.ttl_ms)],
    ["ID", html`<span class="mono">${lease.id}</span>`],
  ]} /><//>
  <div class="stack">
    <${Entries} title="Write set" entries=${lease.write_set} />
    <${Entries} title="Pool: any ${memberCount(lease)} of these" entries=${lease.pool} />
  </div>
</div>`;

const Evicted = () => html`<div class="card"><${EmptyState} icon="search" title="This lease is not available">
  A lease stays readable for about 10 minutes after it ends, and only in its own tenant. The audit journal keeps
  its history: search <a href=${urls.activity()}>Activity</a> for its resource or run, or
  use <code>ringfence audit list --resource RESOURCE</code>.
<//></div>`;

/** @param {{id: string}} props */
export function LeasePage({ id }) {
  const query = useApi(`/v1/leases/${encodeURIComponent(id)}`, {}, { intervalMs: 3000 });
  /** @type {Lease | undefined} */
  const lease = query.data;
  const run = useRun(lease?.run ?? null, Infinity).data;
  const held = lease?.state === "held" && { lease: lease.id, run: lease.run, fence: lease.fence };
  // An admin creates a run only by break-glass.
  const isOwnEmergency = held && isCreator(run) && run?.created_by.startsWith("admin:");
  return html`
    <${PageHeader} title="Lease ${shortId(id)}" parent=${{ href: urls.leases(), label: "Leases" }}
      badge=${lease && !query.stale && html`<${StateBadge} state=${lease.state} />`}>
      ${held && (isOwnEmergency ? html`<${ReleaseLeaseButton} held=${held} />` : html`<${RevokeLeaseButton} held=${held} owner=${run} />`)}
    <//>
    ${lease && lease.state !== "ended" && html`<${Why} id=${id} />`}
    ${
      query.error?.status === 404
        ? html`<${Evicted} />`
        : html`<${Loaded} query=${query}>${(/** @type {Lease} */ data) => html`
          ${
            isOwnEmergency &&
            html`<${Notice} tone="warning" role="status">
              You hold this lease by break-glass, with <strong>fence ${data.fence}</strong>. Nothing renews it.
              Release it when you have finished.
            <//>`
          }
          <${Details} lease=${data} receivedAt=${query.receivedAt} />`}<//>`
    }
    <${PastWaits} filter=${{ lease: id }} state=${lease?.state} />
    <${DialogHost} />`;
}
