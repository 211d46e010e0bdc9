// Approving and denying.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { DefinitionList } from "../components/layout.js";
import { ResourceLink } from "../components/links.js";
import { NextLink } from "../components/split-list.js";
import { Text } from "../components/text.js";
import { gatewayCall } from "../gateway/call.js";
import { GatewayEffect, GatewayRequest, GatewayWarnings, RawCommand } from "../gateway/request.js";
import { write } from "../lib/api.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { Command, hasCommand } from "../operations/command.js";
import { furtherActions, furtherResources } from "../operations/resources.js";
import { Changes } from "../summary/changes.js";
import { AllowanceDialog, offerOf } from "./allowance.js";
import { requestingRun } from "./facts.js";
import { isAdmission } from "./operation.js";

/** @import { Extent } from "./operation.js" */

/**
 * `approval` is the copy that was displayed at the click. No refresh replaces it.
 * @typedef {{verb: "approve" | "deny" | "allow", approval: any}} Decision
 */

/** @param {{approval: any, extent: Extent, disabled: boolean, onChoose: (decision: Decision) => void}} props */
export function DecisionButtons({ approval, extent, disabled, onChoose }) {
  if (!hasRole("approver")) return null;

  const cannotApprove = disabled || extent.status !== "complete";
  return html`<div class="actions decision">
    <${ActionButton} tone="danger" disabled=${disabled} onClick=${() => onChoose({ verb: "deny", approval })}>Deny<//>
    ${offerOf(approval) && html`<${ActionButton} disabled=${cannotApprove} onClick=${() => onChoose({ verb: "allow", approval })}>Allow several<//>`}
    <${ActionButton} tone="primary" disabled=${cannotApprove} onClick=${() => onChoose({ verb: "approve", approval })}>
      ${isAdmission(approval) ? "Admit" : "Approve"}
    <//>
  </div>`;
}

/**
 * Takes the focus after a decision. It only opens the request, so a repeated Enter decides nothing.
 * @param {{href: string, takesFocus: boolean}} props
 */
export const NextRequest = (props) => html`<${NextLink} ...${props}>Next request<//>`;

/** @param {{approval: any, extent: Extent, inFull: boolean}} props */
function Subject({ approval, extent: { operation, summary }, inFull }) {
  const { command, steps, fingerprint, resource } = approval;
  const call = gatewayCall(command);
  const effect = approval.effect ?? `${approval.action} ${resource}`;
  const run = ["Run", requestingRun(approval)];
  const changes =
    summary &&
    html`<p class="effect prose"><${Text} ordered value=${summary.title} /></p>
      ${inFull && html`<${Changes} summary=${summary} resource=${resource} />`}`;

  if (call) {
    const resources = [
      ["Resource", html`<${ResourceLink} resource=${resource} />`],
      ...furtherResources(operation, summary?.rows),
    ];
    return html`${changes}
      <${summary ? GatewayWarnings : GatewayEffect} call=${call} effect=${effect} />
      <${DefinitionList} items=${[run, ...resources, furtherActions(operation)]} />
      ${inFull && html`<${GatewayRequest} call=${call} />`}
      <${RawCommand} call=${call} fingerprint=${fingerprint} />`;
  }
  return html`${changes || html`<p class="effect"><${Text} value=${effect} /></p>`}
    <${DefinitionList} items=${[run, ...furtherResources(operation, summary?.rows), furtherActions(operation), ["Fingerprint", html`<span class="mono">${fingerprint}</span>`]]} />
    ${inFull && hasCommand(approval) && html`<${Command} command=${command} steps=${steps} />`}`;
}

/**
 * `onDecided` receives the new state from the response, even if the request is no longer open.
 * @param {{decision: Decision, extent: Extent, isPending: boolean, onDecided?: (state: string) => void,
 *   onClose: () => void}} props
 */
export function DecisionDialog({ decision: { verb, approval }, extent, isPending, onDecided, onClose }) {
  const subject = isAdmission(approval) ? "run" : "operation";
  const accept = isAdmission(approval) ? "Admit" : "Approve";
  /** @param {object} body */
  async function decide(body) {
    const decided = await write("POST", `/v1/approvals/${approval.id}/${verb}`, body);
    onDecided?.(decided.state);
  }
  const isIncomplete = verb !== "deny" && extent.status !== "complete";
  const blocked = isPending
    ? isIncomplete && "You can approve this request once all of its changes and resources are shown."
    : "This approval is no longer pending.";
  if (verb === "allow")
    return html`<${AllowanceDialog} approval=${approval} blocked=${blocked} onClose=${onClose} />`;
  const options =
    verb === "approve"
      ? {
          title: `${accept} this ${subject}?`,
          confirmLabel: `${accept} ${subject}`,
          tone: "primary",
          reason: false,
          onConfirm: () => decide({ fingerprint: approval.fingerprint }),
        }
      : {
          title: `Deny this ${subject}?`,
          confirmLabel: `Deny ${subject}`,
          reasonHint: isAdmission(approval)
            ? "The run is revoked with this reason."
            : "The agent receives this reason.",
          onConfirm: (/** @type {string} */ reason) => decide({ reason }),
        };
  return html`<${ConfirmDialog} ...${options} onClose=${onClose} blocked=${blocked}>
    ${verb === "approve" && approval.reversible === false && html`<p class="irreversible">This action cannot be undone.</p>`}
    <${Subject} approval=${approval} extent=${extent} inFull=${verb === "approve"} />
    ${
      verb === "deny" &&
      !isAdmission(approval) &&
      html`<p>
        The operation is canceled, and a retry gets the same denial. This does not cancel its job, which may keep its write set.
      </p>`
    }
  <//>`;
}
