// The form that settles an unknown outcome.

import { ConfirmDialog } from "../components/dialog.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { gatewayCall, unconfirmedResponse } from "../gateway/call.js";
import { Part } from "../gateway/parts.js";
import { UNCONFIRMED_TITLE, UnconfirmedResponse } from "../gateway/response.js";
import { write } from "../lib/api.js";
import { parseExactly } from "../lib/json.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";

export const canResolve = () => hasRole("approver", "orchestrator");

const OUTCOMES = [
  ["succeeded", "Succeeded", "The write took effect, so a retry does not make it again."],
  ["failed", "Failed", "The write had no effect and never will, so it may be made again."],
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

/** @param {{currentTarget: HTMLTextAreaElement}} event */
function validateJson({ currentTarget: field }) {
  try {
    if (field.value.trim()) JSON.parse(field.value);
    field.setCustomValidity("");
  } catch {
    field.setCustomValidity("Enter JSON. A string needs double quotes.");
  }
}

const ResultField = () => html`<div class="field">
  <label for="body">Result as JSON (optional)</label>
  <textarea id="body" name="body" rows="2" class="mono" spellcheck=${false} aria-describedby="body-hint"
    onInput=${validateJson}></textarea>
  <p id="body-hint" class="hint">
    The value that a run-once function returns from now on. It cannot be added later, and a function that needs one fails
    without it. Do not include secrets.
  </p>
</div>`;

/**
 * An operation that has succeeded is resolved to declare that its earlier copy can no longer take effect.
 * @param {{operation: any, isUnknown: boolean, onClose: () => void}} props
 */
export function ResolveDialog({ operation, isUnknown, onClose }) {
  const isResent = operation.state === "succeeded";
  const [outcome, setOutcome] = useState("");

  /** @type {(reason: string, form: FormData) => Promise<unknown>} */
  function resolve(_, form) {
    const [state, evidence, reference, text] = ["state", "evidence", "reference", "body"].map((name) =>
      String(form.get(name) ?? "").trim(),
    );
    const result = { reference: reference || undefined, body: text ? parseExactly(text) : undefined };
    const body = { state, evidence, result: reference || text ? result : undefined };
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
        <input type="radio" name="state" value=${value} required onChange=${() => setOutcome(value)} />
        <span><strong>${label}</strong> <span class="muted">${meaning}</span></span>
      </label>`,
      )}
      <p class="hint">The decision is final${operation.is_settled ? "" : ", and the writes that wait for it proceed"}.</p>
    </fieldset>
    <div class="field">
      <label for="evidence">Evidence</label>
      <textarea id="evidence" name="evidence" rows="3" required aria-describedby="evidence-hint"></textarea>
      <p id="evidence-hint" class="hint">Describe or link to what you checked. It is recorded with your name.</p>
    </div>
    ${outcome === "succeeded" && !isResent && !gatewayCall(operation.command) && html`<${ResultField} />`}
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
