// One approval, in any state.

import { DecisionButtons, DecisionDialog, NextRequest } from "../approvals/decision.js";
import { ApprovalDetails, approvalTitle } from "../approvals/details.js";
import { useExtent } from "../approvals/operation.js";
import { ApprovalBadge, Outcome, useCancellation } from "../approvals/outcome.js";
import { pendingSignal } from "../approvals/pending.js";
import { PageHeader } from "../components/layout.js";
import { OperationLink } from "../components/links.js";
import { Loaded, Notice } from "../components/states.js";
import { Countdown } from "../components/time.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";
import { RestoreNotice } from "../operations/restored.js";

/** @type {Record<string, import("../components/badge.js").Tone>} */
const TONES = {
  approved: "success",
  consumed: "success",
  denied: "danger",
  superseded: "warning",
  expired: "neutral",
};

/** @param {{id: string}} props */
export function ApprovalPage({ id }) {
  const query = useApi(`/v1/approvals/${id}`, {}, { intervalMs: 3000, signal: pendingSignal });
  const [decision, setDecision] = useState(
    /** @type {import("../approvals/decision.js").Decision | null} */ (null),
  );
  const extent = useExtent(query.data);
  const cancellation = useCancellation(query.data);
  const isPending = query.data?.state === "pending";
  const [hasChosen, setChosen] = useState(false);
  const oldest = useApi(
    hasChosen && !isPending ? "/v1/approvals" : null,
    { state: "pending", limit: 1 },
    { intervalMs: Infinity, signal: pendingSignal },
  ).data?.items[0];
  /** @param {import("../approvals/decision.js").Decision} chosen */
  function choose(chosen) {
    setChosen(true);
    setDecision(chosen);
  }
  return html`<${PageHeader} isSentence title=${query.data ? approvalTitle(query.data, extent) : "Approval"} parent=${{ href: urls.inbox(), label: "Inbox" }}
      badge=${query.data && !query.stale && html`<${ApprovalBadge} approval=${query.data} cancellation=${cancellation} />`}
      description=${html`<span class="mono">${id}</span>`} />
    <${Loaded} query=${query}>${(/** @type {any} */ approval) => html`
      ${!isPending && html`<${Notice} tone=${TONES[approval.state]} role="status"><${Outcome} approval=${approval} cancellation=${cancellation} /><//>`}
      ${approval.state === "expired" && html`<${RestoreNotice} createdAt=${approval.requested_at} />`}
      <div class="card">
        <div class="card-body"><${ApprovalDetails} approval=${approval} extent=${extent} /></div>
        <div class="card-footer">
          <p class="muted">
            ${
              (isPending || approval.state === "approved") &&
              html`<strong><${Countdown} ms=${approval.expires_in_ms} receivedAt=${query.receivedAt} /></strong> left to ${isPending ? "decide" : "start"}.${" "}`
            }
            ${approval.operation_id && html`Operation <${OperationLink} id=${approval.operation_id} />`}
          </p>
          ${
            isPending &&
            (hasRole("approver")
              ? html`<${DecisionButtons} approval=${approval} extent=${extent} disabled=${query.stale} onChoose=${choose} />`
              : html`<p class="muted">To decide, ask for the <strong>approver</strong> role.</p>`)
          }
          ${oldest && html`<${NextRequest} href=${urls.inbox({ open: oldest.id })} takesFocus=${!decision} />`}
        </div>
      </div>
    `}<//>
    ${decision && html`<${DecisionDialog} decision=${decision} extent=${extent} isPending=${isPending} onClose=${() => setDecision(null)} />`}`;
}
