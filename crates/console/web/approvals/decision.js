// Approving and denying.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { DefinitionList } from "../components/layout.js";
import { RunLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { write } from "../lib/api.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { Command } from "../operations/command.js";
import { isAdmission } from "./details.js";

/**
 * `approval` is the copy that was displayed at the click. No refresh replaces it.
 * @typedef {{verb: "approve" | "deny", approval: any}} Decision
 */

/** @param {{approval: any, disabled: boolean, onChoose: (decision: Decision) => void}} props */
export function DecisionButtons({ approval, disabled, onChoose }) {
  if (!hasRole("approver")) return null;
  return html`<div class="actions decision">
    <${ActionButton} tone="danger" disabled=${disabled} onClick=${() => onChoose({ verb: "deny", approval })}>Deny<//>
    <${ActionButton} tone="primary" disabled=${disabled} onClick=${() => onChoose({ verb: "approve", approval })}>
      ${isAdmission(approval) ? "Admit" : "Approve"}
    <//>
  </div>`;
}

/** @param {{approval: any}} props */
export function Outcome({ approval }) {
  switch (approval.state) {
    case "approved":
      return html`Approved by <${Text} value=${approval.approved_by} />. The agent can proceed.`;
    case "consumed":
      return html`Approved by <${Text} value=${approval.approved_by} />, and used.`;
    case "denied":
      return html`Denied by <${Text} value=${approval.denied_by} />: <${Text} value=${approval.reason} />`;
    case "superseded":
      return "Superseded: the reviewed state has changed. The agent must request a new approval.";
    case "expired":
      return "Expired or canceled before it was used.";
    default:
      return "No longer pending.";
  }
}

/** @param {{decision: Decision, isPending: boolean, onClose: () => void}} props */
export function DecisionDialog({ decision: { verb, approval }, isPending, onClose }) {
  const subject = isAdmission(approval) ? "run" : "operation";
  const accept = isAdmission(approval) ? "Admit" : "Approve";
  const path = `/v1/approvals/${approval.id}/${verb}`;
  const options =
    verb === "approve"
      ? {
          title: `${accept} this ${subject}?`,
          confirmLabel: `${accept} ${subject}`,
          tone: "primary",
          reason: false,
          onConfirm: () => write("POST", path, { fingerprint: approval.fingerprint }),
        }
      : {
          title: `Deny this ${subject}?`,
          confirmLabel: `Deny ${subject}`,
          reasonHint: isAdmission(approval)
            ? "The run is revoked with this reason."
            : "The agent receives this reason.",
          onConfirm: (/** @type {string} */ reason) => write("POST", path, { reason }),
        };
  return html`<${ConfirmDialog} ...${options} onClose=${onClose}
    blocked=${!isPending && "This approval is no longer pending."}>
    <p class="effect"><${Text} value=${approval.effect ?? `${approval.action} ${approval.resource}`} /></p>
    <${DefinitionList} items=${[
      ["Run", approval.requested_by_run && html`<${RunLink} id=${approval.requested_by_run} />`],
      ["Fingerprint", html`<span class="mono">${approval.fingerprint}</span>`],
    ]} />
    ${verb === "approve" && html`<${Command} command=${approval.command} steps=${approval.steps} />`}
    ${verb === "approve" && approval.reversible === false && html`<p class="irreversible">This action cannot be undone.</p>`}
  <//>`;
}
