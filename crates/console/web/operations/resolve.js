// The form that settles an unknown outcome.

import { ConfirmDialog } from "../components/dialog.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { unconfirmedResponse } from "../gateway/call.js";
import { Part } from "../gateway/parts.js";
import { UNCONFIRMED_TITLE, UnconfirmedResponse } from "../gateway/response.js";
import { write } from "../lib/api.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";

export const canResolve = () => hasRole("approver", "orchestrator");

const OUTCOMES = [
  ["succeeded", "Succeeded", "The write took effect."],
  ["failed", "Failed", "The write had no effect and never will."],
];

/** @param {{operation: any}} props */
function Caution({ operation }) {
  if (operation.state === "succeeded") {
    return "Make sure that the earlier copy can no longer take effect. Otherwise it could overwrite a later write.";
  }
  if (operation.is_settled) {
    return "Other writes already proceed, so the target may show their changes too. Resolving records what happened to this one. If you wrongly resolve it as failed, a retry can repeat it.";
  }
  return "First make sure that the write can no longer take effect, then check the target. A wrong or early resolution allows a duplicate or out-of-order write.";
}

/**
 * An operation that has succeeded is resolved to declare that its earlier copy can no longer take effect.
 * @param {{operation: any, isUnknown: boolean, onClose: () => void}} props
 */
export function ResolveDialog({ operation, isUnknown, onClose }) {
  const isResent = operation.state === "succeeded";
  /** @type {(reason: string, form: FormData) => Promise<unknown>} */
  function resolve(_, form) {
    const [state, evidence, reference] = ["state", "evidence", "reference"].map((name) =>
      String(form.get(name) ?? "").trim(),
    );
    const body = { state, evidence, result: reference ? { reference } : undefined };
    return write("POST", `/v1/operations/${operation.id}/resolve`, body);
  }
  const response = unconfirmedResponse(operation);
  return html`<${ConfirmDialog} title="Resolve the unknown outcome" confirmLabel="Resolve operation" tone="primary"
    reason=${false} blocked=${!isUnknown && "The outcome of this operation is no longer unknown."}
    onConfirm=${resolve} onClose=${onClose}>
    <p class="effect">
      <${Text} value="${operation.action} ${operation.resource}" /><span class="label mono">${operation.id}</span>
    </p>
    <${Notice} tone="warning"><${Caution} operation=${operation} /><//>
    ${response && html`<${Part} label=${UNCONFIRMED_TITLE}><${UnconfirmedResponse} response=${response} /><//>`}
    <fieldset class="field">
      <legend>Outcome</legend>
      ${OUTCOMES.filter(([value]) => !isResent || value === "succeeded").map(
        ([value, label, meaning]) => html`<label class="choice">
        <input type="radio" name="state" value=${value} required />
        <span><strong>${label}</strong> <span class="muted">${meaning}</span></span>
      </label>`,
      )}
    </fieldset>
    <div class="field">
      <label for="evidence">Evidence</label>
      <textarea id="evidence" name="evidence" rows="3" required aria-describedby="evidence-hint"></textarea>
      <p id="evidence-hint" class="hint">Describe or link to what you checked. It is recorded with your name.</p>
    </div>
    ${
      !isResent &&
      html`<div class="field">
      <label for="reference">Reference (optional)</label>
      <input id="reference" name="reference" maxlength="256" autocomplete="off" aria-describedby="reference-hint" />
      <p id="reference-hint" class="hint">The target's ID for the effect, such as a payment or ticket ID.</p>
    </div>`
    }
  <//>`;
}
