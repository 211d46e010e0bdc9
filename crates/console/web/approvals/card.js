// The request that is open in the inbox.

import { Badge, StateBadge } from "../components/badge.js";
import { ErrorState } from "../components/states.js";
import { Text } from "../components/text.js";
import { Countdown } from "../components/time.js";
import { gatewayCall } from "../gateway/call.js";
import { ForcedBadge } from "../gateway/diff.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/ui.js";
import { DecisionButtons, DecisionDialog, NextRequest } from "./decision.js";
import { ApprovalDetails, approvalTitle } from "./details.js";
import { useExtent } from "./operation.js";
import { Outcome, useCancellation } from "./outcome.js";
import { pendingSignal } from "./pending.js";

/**
 * `entry` is absent if the request is not in the list. `onOpen` keeps the request open while it is being decided.
 * @param {{id: string, entry?: {item: any, gone: boolean}, list: import("../lib/poll.js").Query<any>, next?: string,
 *   takesFocus: boolean, onOpen: () => void, onClosed: (state: string) => void}} props
 */
export function ApprovalCard({ id, entry, list, next, takesFocus, onOpen, onClosed }) {
  const own = useApi(`/v1/approvals/${id}`, {}, { signal: pendingSignal });
  const approval = own.data ?? entry?.item;
  const extent = useExtent(approval);
  const isPending = approval?.state === "pending" && !entry?.gone;
  const state = isPending || approval?.state !== "pending" ? approval?.state : "closed";
  // A deferred effect would not run if the approver moved on before the next frame.
  useLayoutEffect(() => {
    if (approval && approval.state !== "pending") onClosed(approval.state);
  }, [approval?.state]);

  const [decision, setDecision] = useState(/** @type {import("./decision.js").Decision | null} */ (null));
  const [hasChosen, setChosen] = useState(false);
  /** @param {import("./decision.js").Decision} chosen */
  function choose(chosen) {
    onOpen();
    setChosen(true);
    setDecision(chosen);
  }

  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    if (!takesFocus || hasChosen || !heading.current) return;
    scrollTo(0, 0);
    heading.current.focus();
  }, [takesFocus, Boolean(approval)]);

  if (!approval) {
    return own.error
      ? html`<div class="card"><${ErrorState} error=${own.error} retry=${own.refresh} /></div>`
      : html`<div class="loading" role="status">Loading…</div>`;
  }
  const cancellation = useCancellation(approval);
  const { receivedAt } = own.data ? own : list;
  return html`<article class=${isPending ? "card approval" : "card approval gone"} aria-labelledby=${id}>
      <div class="card-header">
        <div class="row">
          <h2 id=${id} class="prose" tabindex="-1" ref=${heading}><a href=${urls.approval(id)}><${Text} ordered value=${approvalTitle(approval, extent)} /></a></h2>
          ${gatewayCall(approval.command) && html`<${Badge}>Gateway call<//>`}
          <${ForcedBadge} call=${gatewayCall(approval.command)} />
        </div>
        <div class="approval-status">
          ${
            isPending
              ? html`<${Badge} tone="warning"><${Countdown} ms=${approval.expires_in_ms} receivedAt=${receivedAt} /> left<//>`
              : html`<${StateBadge} state=${cancellation ? "canceled" : state} />`
          }
        </div>
      </div>
      <div class="card-body"><${ApprovalDetails} approval=${approval} extent=${extent} /></div>
      <div class="card-footer">
        ${
          !isPending
            ? html`<p role="status"><${Outcome} approval=${approval} cancellation=${cancellation} /></p>
              ${next && html`<${NextRequest} href=${next} takesFocus=${hasChosen && !decision} />`}`
            : hasRole("approver")
              ? html`<${DecisionButtons} approval=${approval} extent=${extent} disabled=${list.stale || own.stale} onChoose=${choose} />`
              : html`<p class="muted">Waiting for an approver.</p>`
        }
      </div>
    </article>
    ${decision && html`<${DecisionDialog} decision=${decision} extent=${extent} isPending=${isPending} onDecided=${onClosed} onClose=${() => setDecision(null)} />`}`;
}
