// One approval, in any state.

import { DecisionButtons, DecisionDialog, Outcome } from "../approvals/decision.js";
import { ApprovalDetails, approvalTitle } from "../approvals/details.js";
import { StateBadge } from "../components/badge.js";
import { PageHeader } from "../components/layout.js";
import { OperationLink } from "../components/links.js";
import { Loaded, Notice } from "../components/states.js";
import { Countdown } from "../components/time.js";
import { useApi } from "../lib/poll.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";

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
  const query = useApi(
    `/v1/approvals/${id}`,
    {},
    {
      intervalMs: 3000,
      signal: (summary) => [summary.pending_approvals, summary.newest_pending_approval],
    },
  );
  const [decision, setDecision] = useState(
    /** @type {import("../approvals/decision.js").Decision | null} */ (null),
  );
  const isPending = query.data?.state === "pending";
  return html`<${PageHeader} title=${query.data ? approvalTitle(query.data) : "Approval"} parent=${{ href: "/ui", label: "Inbox" }}
      badge=${query.data && !query.stale && html`<${StateBadge} state=${query.data.state} />`}
      description=${html`<span class="mono">${id}</span>`} />
    <${Loaded} query=${query}>${(/** @type {any} */ approval) => html`
      ${!isPending && html`<${Notice} tone=${TONES[approval.state]} role="status"><${Outcome} approval=${approval} /><//>`}
      <div class="card">
        <div class="card-body"><${ApprovalDetails} approval=${approval} /></div>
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
              ? html`<${DecisionButtons} approval=${approval} disabled=${query.stale} onChoose=${setDecision} />`
              : html`<p class="muted">To decide, ask for the <strong>approver</strong> role.</p>`)
          }
        </div>
      </div>
    `}<//>
    ${decision && html`<${DecisionDialog} decision=${decision} isPending=${isPending} onClose=${() => setDecision(null)} />`}`;
}
