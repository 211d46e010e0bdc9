// Who blocks whom: the waiters, under the root blockers that the server has found for them.

import { Badge } from "../components/badge.js";
import { Section } from "../components/layout.js";
import { OperationLink, ResourceLink, RunLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Loaded } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { Time } from "../components/time.js";
import { FirstScope } from "../explore/lease-scopes.js";
import { Line } from "../gateway/parts.js";
import { formatDuration } from "../lib/format.js";
import { groupBy } from "../lib/group.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { Blocker, useWriteOf } from "./blocker.js";
import { CausesOf } from "./causes.js";

/** @import { Conflict, Lease, Page, QueueEntry } from "../explore/types.js" */

/** @typedef {{root: Conflict, entry: QueueEntry}} Waiter */

const PAGE_SIZE = 100;

/** @param {{lease: Lease}} props */
const WaitLink = ({ lease }) =>
  html`<a class="small nowrap" href=${urls.lease(lease.id)}>waiting for ${formatDuration(lease.waited_ms, 1)}</a>`;

/** @param {{lease: Lease, scope: string}} props `scope` is the one on which the waiter is blocked. */
function PoolNote({ lease: { pool = [], pool_count: count }, scope }) {
  if (count)
    return html`<span class="muted">, and needs ${count} of</span> <${FirstScope} entries=${pool} />`;

  const others = pool.filter((member) => member.scope !== scope);
  if (others.length === 0) return null;
  const relation = others.length < pool.length ? "or" : "and";
  return html`${" "}<span class="muted">${others.length > 1 ? `${relation} one of` : relation}</span> <${FirstScope} entries=${others} />`;
}

/** @param {Waiter} props */
function Blocked({ root, entry: { lease, blockers } }) {
  const direct = blockers.find((blocker) => blocker.lease === root.lease);
  const conflict = direct ?? blockers[0];
  const write = useWriteOf(lease, conflict.scope);

  return html`<li class="blocked">
    <div>
      <${RunLink} id=${lease.run} /> <span class="muted">wants</span> <${ResourceLink} resource=${conflict.scope} />
      <${PoolNote} lease=${lease} scope=${conflict.scope} />
      ${!direct && html`${" "}<span class="muted">behind</span> <${RunLink} id=${conflict.run} />`}
      ${
        write &&
        html`<div class="stack tight write-summary">
          ${write.request && html`<${Line} value=${write.request} />`}
          <p class="small muted">requested <${Time} value=${write.requested_at} /> as <${OperationLink} id=${write.operation} /></p>
        </div>`
      }
    </div>
    <${WaitLink} lease=${lease} />
  </li>`;
}

/** @param {{waiters: Waiter[], isPaged: boolean, receivedAt: number}} props The waiters have the same root. */
function Root({ waiters, isPaged, receivedAt }) {
  const { root } = waiters[0];
  return html`<li class="blocker">
    <${Blocker} isRoot blocker=${root} receivedAt=${receivedAt}>
      ${root.state === "held" && html`<${CausesOf} id=${root.run} />`}
    <//>
    <${ShortList} class="blocked-list" noun=${isPaged ? "waiters on this page" : "waiters"}
      items=${waiters.map((waiter) => html`<${Blocked} key=${waiter.entry.lease.id} ...${waiter} />`)} />
    ${
      isPaged &&
      html`<p class="blocked-list small"><a href=${urls.resource(root.held_scope)}>Show the whole queue of this scope</a></p>`
    }
  </li>`;
}

/** @param {QueueEntry} entry */
function showWithoutRoot({ lease, blockers }) {
  const isBlocked = blockers.length > 0;
  const lacksMembers =
    !isBlocked && (lease.skipped?.length ?? 0) + (lease.pool_count ?? 1) > (lease.pool?.length ?? Infinity);
  const reason = lacksMembers
    ? "needs more members of its pool than are usable now"
    : "is granted its lease when it reconnects";
  return html`<li key=${lease.id} class="blocker blocker-head">
    <${Badge}>${isBlocked || lacksMembers ? "Waiting" : "Not blocked"}<//>
    <div>
      <${RunLink} id=${lease.run} /> <span class="muted">${isBlocked ? "is behind" : reason}</span>
      ${isBlocked && html`${" "}<${RunLink} id=${blockers[0].run} />`}
    </div>
    <${WaitLink} lease=${lease} />
  </li>`;
}

/** @param {{entries: QueueEntry[], isPaged: boolean, receivedAt: number}} props */
function Roots({ entries, ...shared }) {
  if (entries.length === 0) return html`<p class="card-body muted">No run is waiting for a lease.</p>`;

  const waiters = entries.flatMap((entry) => (entry.roots ?? []).map((root) => ({ root, entry })));
  const groups = groupBy(waiters, ({ root }) => root.lease).sort((a, b) => b.length - a.length);
  const isShown = (/** @type {QueueEntry} */ { lease, roots }) =>
    roots?.length || waiters.some(({ root }) => root.lease === lease.id);

  return html`<${ShortList} class="blockers" noun="entries" items=${[
    ...groups.map((group) => html`<${Root} key=${group[0].root.lease} waiters=${group} ...${shared} />`),
    ...entries.filter((entry) => !isShown(entry)).map(showWithoutRoot),
  ]} />`;
}

export function WaitQueue() {
  const pager = usePager();
  const query = useApi("/v1/queue", { limit: PAGE_SIZE, cursor: pager.cursor });
  return html`<${Section} flush title="Who blocks whom">
    <${Loaded} query=${query}>${(/** @type {Page<QueueEntry>} */ page) => html`<div>
      <${Roots} entries=${page.items} isPaged=${Boolean(page.next_cursor ?? pager.cursor)} receivedAt=${query.receivedAt} />
      <${Pager} pager=${pager} next=${page.next_cursor} isEmpty=${page.items.length === 0} label="Pages of waiters" />
    </div>`}<//>
  <//>`;
}
