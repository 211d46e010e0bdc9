// Who blocks whom.

import { AwaitedApproval } from "../approvals/awaited.js";
import { Badge } from "../components/badge.js";
import { Section } from "../components/layout.js";
import { OperationLink, ResourceLink, RunLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Loaded } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago, Countdown, Time } from "../components/time.js";
import { Line } from "../gateway/parts.js";
import { WriteSummary, useResource } from "../gateway/writes.js";
import { formatDuration } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { RevokeLeaseButton } from "./actions.js";
import { groupByBlocker } from "./blockers.js";
import { BreakGlassButton } from "./break-glass.js";
import { FirstScope } from "./lease-scopes.js";
import { subtreeRoot } from "./queries.js";

/** @import { Write } from "../gateway/writes.js" */
/** @import { BlockedWaiter, BlockerGroup } from "./blockers.js" */
/** @import { Lease, Page, QueueEntry } from "./types.js" */

const PAGE_SIZE = 100;

/** @param {{lease: Lease}} props */
const WaitLink = ({ lease }) =>
  html`<a class="small nowrap" href=${urls.lease(lease.id)}>waiting for ${formatDuration(lease.waited_ms, 1)}</a>`;

/**
 * Returns the operation that the purpose of an automatic lease names.
 * @param {{purpose: string | null}} lease
 */
const namedOperation = ({ purpose }) => purpose?.match(/ as (op_\w+)$/)?.[1];

/**
 * Returns the write for which a lease was taken. A run chooses the purpose of its own leases, so the write must be its own.
 * @param {{run: string, purpose: string | null}} lease
 * @param {Write[]} writes
 */
const writeOf = (lease, writes) =>
  writes.find((write) => write.operation === namedOperation(lease) && write.run === lease.run);

/** @param {{pool: Lease["pool"], scope: string}} props `scope` is the one on which the waiter is blocked. */
function PoolNote({ pool = [], scope }) {
  const others = pool.filter((member) => member.scope !== scope);
  if (others.length === 0) return null;
  const relation = others.length < pool.length ? "or" : "and";
  return html`${" "}<span class="muted">${others.length > 1 ? `${relation} one of` : relation}</span> <${FirstScope} entries=${others} />`;
}

/** @param {BlockedWaiter & {write?: Write}} props */
const Blocked = ({ entry, conflict, isIndirect, write }) => html`<li class="blocked">
  <div>
    <${RunLink} id=${entry.lease.run} /> <span class="muted">wants</span> <${ResourceLink} resource=${conflict.scope} />
    <${PoolNote} pool=${entry.lease.pool} scope=${conflict.scope} />
    ${isIndirect && html`${" "}<span class="muted">behind</span> <${RunLink} id=${conflict.run} />`}
    ${entry.truncated && html`${" "}<span class="muted">(it has further blockers)</span>`}
    ${
      write &&
      html`<div class="stack tight write-summary">
        ${write.request && html`<${Line} value=${write.request} />`}
        <p class="small muted">requested <${Time} value=${write.requested_at} /> as <${OperationLink} id=${write.operation} /></p>
      </div>`
    }
  </div>
  <${WaitLink} lease=${entry.lease} />
</li>`;

/** @type {Record<string, string>} */
const RELATIONS = { held: "holds", waiting: "is ahead in the queue for", ended: "left a lock delay on" };

/** @param {BlockerGroup & {receivedAt: number}} props */
function Blocker({ blocker, waitsIn, waiters, receivedAt }) {
  const { lease, run, fence, state, held_scope: scope } = blocker;
  const isRoot = !waitsIn && state !== "waiting";
  const next = waitsIn?.blockers[0];
  const hasWrites = [blocker, ...waiters.map(({ entry }) => entry.lease)].some(namedOperation);
  /** @type {Write[]} */
  const writes = useResource(hasWrites ? (subtreeRoot(scope) ?? scope) : null).data?.writes ?? [];
  const write = writeOf(blocker, writes);
  return html`<li class="blocker">
    <div class="blocker-head">
      <${Badge} tone=${isRoot ? "danger" : "neutral"}>${isRoot ? "Root blocker" : "Also waiting"}<//>
      <div>
        <strong><${RunLink} id=${run} /></strong> <span class="muted">${RELATIONS[state]}</span>${" "}
        <${ResourceLink} resource=${scope} />
        ${next && html`${" "}<span class="muted">and waits for</span> <${RunLink} id=${next.run} />`}
        <p class="small muted">
          <a href=${urls.lease(lease)}>${fence === null ? "lease" : `fence ${fence}`}</a> · ${blocker.held_mode} ·${" "}
          ${state === "waiting" ? "queued" : "granted"} <${Ago} value=${blocker.held_since} /> ·${" "}
          <${Countdown} ms=${blocker.expires_in_ms} receivedAt=${receivedAt} /> left
          ${blocker.purpose && !write && html` · <${Text} value=${blocker.purpose} />`}
        </p>
        ${isRoot && state === "held" && html`<${AwaitedApproval} run=${run} />`}
        ${write && html`<${WriteSummary} write=${write} />`}
      </div>
      <div class="actions">
        ${state === "held" && html`<${RevokeLeaseButton} small held=${{ lease, run, fence, scopes: [scope] }} />`}
        ${isRoot && html`<${BreakGlassButton} small scope=${scope} />`}
      </div>
    </div>
    <${ShortList} class="blocked-list" noun="waiters"
      items=${waiters.map((waiter) => html`<${Blocked} key=${waiter.entry.lease.id} ...${waiter} write=${writeOf(waiter.entry.lease, writes)} />`)} />
  </li>`;
}

/** @param {{entries: QueueEntry[], receivedAt: number}} props */
function Blockers({ entries, receivedAt }) {
  if (entries.length === 0) return html`<p class="card-body muted">No run is waiting for a lease.</p>`;
  const { groups, unblocked } = groupByBlocker(entries);
  return html`<${ShortList} class="blockers" noun="entries" items=${[
    ...groups.map(
      (group) => html`<${Blocker} key=${group.blocker.lease} ...${group} receivedAt=${receivedAt} />`,
    ),
    ...unblocked.map(
      ({ lease }) => html`<li key=${lease.id} class="blocker blocker-head">
        <${Badge}>Not blocked<//>
        <div><${RunLink} id=${lease.run} /> <span class="muted">is granted its lease when it reconnects</span></div>
        <${WaitLink} lease=${lease} />
      </li>`,
    ),
  ]} />`;
}

/** @param {{scope?: string}} props Limits the waiters to those that overlap a scope. */
export function WaitQueue({ scope }) {
  const pager = usePager(scope);
  const query = useApi("/v1/queue", { scope, limit: PAGE_SIZE, cursor: pager.cursor });
  return html`<${Section} flush title="Who blocks whom">
    <${Loaded} query=${query}>${(/** @type {Page<QueueEntry>} */ page) => html`<div>
      <${Blockers} entries=${page.items} receivedAt=${query.receivedAt} />
      ${
        (page.next_cursor || pager.cursor) &&
        html`<p class="card-note">Only the waiters on this page are considered, so a root blocker may itself be waiting.</p>`
      }
      <${Pager} pager=${pager} next=${page.next_cursor} label="Pages of waiters" />
    </div>`}<//>
  <//>`;
}
