// The holders and waiters of a scope, one line each.

import { Badge } from "../components/badge.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Text } from "../components/text.js";
import { Countdown } from "../components/time.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { LockDelays } from "../waits/lock-delay.js";
import { RevokeLeaseButton } from "./actions.js";

/** @import { Holder, Waiter } from "./types.js" */

const SHOWN_AT_FIRST = 10;

/**
 * @param {{scope: string, holders: Holder[], waiters: Waiter[], receivedAt: number}} props An entry names its own
 *   scope only if that differs from `scope`.
 */
export function HolderList({ scope, holders, waiters, receivedAt }) {
  /** @param {Holder | Waiter} entry */
  const otherScope = (entry) =>
    entry.scope !== scope &&
    html`<div class="small muted">on <${ResourceLink} resource=${entry.scope} /></div>`;
  const items = [
    ...holders.map(
      (holder) => html`<li key=${holder.lease + holder.scope} class="holder">
        <a class="holder-lease" href=${urls.lease(holder.lease)}><${Badge} tone="info">fence ${holder.fence}<//></a>
        <div class="holder-run">
          <${RunLink} id=${holder.run} />
          ${holder.purpose && html`<div class="small muted"><${Text} value=${holder.purpose} /></div>`}
          ${otherScope(holder)}
        </div>
        <span class="holder-mode muted">${holder.mode}</span>
        <span class="holder-time muted"><${Countdown} ms=${holder.expires_in_ms} receivedAt=${receivedAt} /> left</span>
        <${RevokeLeaseButton} small held=${holder} />
      </li>`,
    ),
    ...waiters.map(
      (waiter) => html`<li key=${waiter.lease + waiter.scope} class="holder">
        <a class="holder-lease" href=${urls.lease(waiter.lease)}><${Badge} tone="warning">waiting<//></a>
        <div class="holder-run"><${RunLink} id=${waiter.run} />${otherScope(waiter)}</div>
        <span class="holder-mode muted">${waiter.mode}</span>
        <span class="holder-time muted">position ${waiter.position}</span>
      </li>`,
    ),
  ];
  return html`${holders.length === 0 && waiters.length > 0 && html`<${LockDelays} lease=${waiters[0].lease} />`}
    <${ShortList} class="holders" noun="entries" limit=${SHOWN_AT_FIRST} items=${items} />`;
}
