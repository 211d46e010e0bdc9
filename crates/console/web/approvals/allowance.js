// Allowances: one decision for several writes of a run.

import { ConfirmDialog } from "../components/dialog.js";
import { DefinitionList } from "../components/layout.js";
import { RunLink } from "../components/links.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { gatewayCall } from "../gateway/call.js";
import { write } from "../lib/api.js";
import { formatActions, formatCount } from "../lib/format.js";
import { html, useId } from "../lib/ui.js";

const DEFAULT_COUNT = 10;
const MAX_COUNT = 1000;
const DEFAULT_MINUTES = 10;
const MAX_MINUTES = 24 * 60;

/**
 * Returns the terms of an allowance that would cover a request, if its rules accept one.
 * @param {any} approval
 */
export const offerOf = (approval) => gatewayCall(approval.command)?.view?.allowance;

/** @param {{run: string, scopes: string[], actions: string[], left?: number}} props */
export const AllowanceTerms = ({ run, scopes, actions, left }) =>
  html`<${DefinitionList} items=${[
    ["Run", html`<${RunLink} id=${run} />`],
    ["Scopes", html`<${Text} mono value=${scopes.join(", ")} />`],
    ["Actions", formatActions(actions)],
    ["Operations left", left],
  ]} />`;

/** @param {{label: string, hint: string}} props */
function NumberField({ label, hint, ...attributes }) {
  const id = useId();
  return html`<div class="field">
    <label for=${id}>${label}</label>
    <input id=${id} type="number" required aria-describedby="${id}-hint" ...${attributes} />
    <p id="${id}-hint" class="hint">${hint}</p>
  </div>`;
}

/** @param {{approval: any, blocked: string | false, onClose: () => void}} props */
export function AllowanceDialog({ approval, blocked, onClose }) {
  const { scopes, actions, objects = 1 } = offerOf(approval) ?? {};
  const terms = { run: approval.requested_by_run, scopes, actions };
  /** @type {(reason: string, form: FormData) => Promise<unknown>} */
  const allow = (_, form) =>
    write("POST", "/v1/approvals", {
      ...terms,
      count: Number(form.get("count")),
      valid_for_ms: Number(form.get("minutes")) * 60_000,
    });
  return html`<${ConfirmDialog} title="Allow several writes?" confirmLabel="Create allowance" tone="primary"
    reason=${false} blocked=${blocked} onConfirm=${allow} onClose=${onClose}>
    ${approval.reversible === false && html`<p class="irreversible">This action cannot be undone.</p>`}
    <${AllowanceTerms} ...${terms} />
    <${NumberField} label="Objects" name="count" min=${objects} max=${MAX_COUNT} defaultValue=${Math.max(objects, DEFAULT_COUNT)}
      hint="A write counts once for each object. This request takes ${formatCount(objects)}." />
    <${NumberField} label="Minutes" name="minutes" min="1" max=${MAX_MINUTES} defaultValue=${DEFAULT_MINUTES}
      hint="The unused part expires after this time." />
    <${Notice} tone="warning">
      The run can make these writes without review, whatever they contain. Its pending requests are covered first,
      starting with the oldest.
    <//>
  <//>`;
}
