// A lease that blocks others, with the actions that end it if it is the root of the wait.

import { Badge } from "../components/badge.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { Ago, Countdown } from "../components/time.js";
import { RevokeLeaseButton } from "../explore/actions.js";
import { BreakGlassButton } from "../explore/break-glass.js";
import { subtreeRoot } from "../explore/queries.js";
import { WriteSummary, useResource } from "../gateway/writes.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";

/** @import { Conflict } from "../explore/types.js" */
/** @import { Write } from "../gateway/writes.js" */

/** @type {Record<string, string>} */
const RELATIONS = { held: "holds", waiting: "is ahead in the queue for", ended: "left a lock delay on" };

/**
 * Returns the gateway write for which a lease was taken, which its purpose names. A run chooses the purpose of its own
 * leases, so the write must be its own.
 * @param {{run: string, purpose: string | null}} lease
 * @param {string} scope
 * @returns {Write | undefined}
 */
export function useWriteOf({ run, purpose }, scope) {
  const operation = purpose?.match(/ as (op_\w+)$/)?.[1];
  const { data } = useResource(operation ? (subtreeRoot(scope) ?? scope) : null);
  return data?.writes?.find(
    (/** @type {Write} */ write) => write.operation === operation && write.run === run,
  );
}

/**
 * The children say what the blocker's run waits for.
 * @param {{blocker: Conflict, name?: string, isRoot: boolean, receivedAt: number,
 *   children?: import("../lib/ui.js").Children}} props
 */
export function Blocker({ blocker, name, isRoot, receivedAt, children }) {
  const { lease, run, fence, state, held_scope: scope } = blocker;
  const write = useWriteOf(blocker, scope);
  const left = html`<${Countdown} ms=${blocker.expires_in_ms} receivedAt=${receivedAt} />`;

  return html`<div class="blocker-head">
    <${Badge} tone=${isRoot ? "danger" : "neutral"}>${isRoot ? "Root blocker" : "Also waiting"}<//>
    <div>
      <strong><${RunLink} id=${run} name=${name} /></strong> <span class="muted">${RELATIONS[state]}</span>${" "}
      <${ResourceLink} resource=${scope} />
      <p class="small muted">
        <a href=${urls.lease(lease)}>${fence === null ? "lease" : `fence ${fence}`}</a> · ${blocker.held_mode} ·${" "}
        ${state === "waiting" ? "queued" : "granted"} <${Ago} value=${blocker.held_since} /> ·${" "}
        ${state === "ended" ? html`the lock delay ends in ${left}` : html`${left} left`}
        ${blocker.purpose && !write && html` · <${Text} value=${blocker.purpose} />`}
      </p>
      ${children}
      ${write && html`<${WriteSummary} write=${write} />`}
    </div>
    <div class="actions">
      ${isRoot && state === "held" && html`<${RevokeLeaseButton} small held=${{ lease, run, fence }} />`}
      ${isRoot && state !== "waiting" && html`<${BreakGlassButton} small scope=${scope} />`}
    </div>
  </div>`;
}
