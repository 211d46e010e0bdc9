// The freezes that stop a tenant's agents, and the buttons that begin and lift them.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { write } from "../lib/api.js";
import { useConnection } from "../lib/connection.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useId, useState } from "../lib/ui.js";
import { closeDialog, openDialog } from "./dialog-host.js";

/** @import { Children } from "../lib/ui.js" */

/** @typedef {{number: number, scope?: string | null, reason: string, since: string | null, created_by?: string | null}} Freeze */
/** @typedef {{freezes: Freeze[], gateway_freezes: Freeze[]}} Freezes */

/** @returns {Freezes | undefined} */
function useFreezes() {
  const { summary } = useConnection();
  return useApi(summary && "/v1/freeze", {}, { signal: (latest) => latest.freeze_reason }).data;
}

/** @param {Freezes | undefined} state */
const isFrozen = (state) => Boolean(state && state.freezes.length + state.gateway_freezes.length > 0);

/**
 * Returns the number and the description of each freeze.
 * @param {Freezes} state
 */
function describeFreezes({ freezes, gateway_freezes: gatewayFreezes }) {
  /** @type {(headline: Children, freeze: Freeze) => {number: number, text: Children}} */
  const describe = (headline, { number, reason, since, created_by: principal }) => ({
    number,
    text: html`<strong>${headline}</strong>${since && html` since <${Time} value=${since} />`}${
      principal && html`, by <${Text} value=${principal} />`
    }: <${Text} value=${reason} />`,
  });
  return [
    ...freezes.map((it) =>
      describe(html`Agents are frozen${it.scope && html` on <${Text} mono value=${it.scope} />`}`, it),
    ),
    ...gatewayFreezes.map((it) => describe("Gateway calls are frozen", it)),
  ];
}

export function FreezeBanner() {
  const state = useFreezes();
  if (!state || !isFrozen(state)) return null;

  return html`<${Notice} tone="warning" role="status">
    ${describeFreezes(state).map(({ number, text }) => html`<p key=${number}>${text}</p>`)}
    <p>An admin or approver can lift a freeze under <a href=${urls.leases()}>Leases</a>.</p>
  <//>`;
}

/** @param {string} reason @param {FormData} form */
function freeze(reason, form) {
  const scope = String(form.get("scope") ?? "").trim();
  return write("POST", "/v1/freeze", { frozen: true, reason, scopes: scope ? [scope] : [] });
}

/** @param {string} reason @param {FormData} form */
const unfreeze = (reason, form) =>
  write("POST", "/v1/freeze", { frozen: false, reason, numbers: form.getAll("number").map(Number) });

function FreezeDialog() {
  const id = useId();
  return html`<${ConfirmDialog} title="Freeze the agents?" confirmLabel="Freeze" onConfirm=${freeze}
    reasonHint="Shown to agents and recorded in the audit journal." onClose=${closeDialog}>
    <p>Guards and gateways stop the writes of agents until the freeze is lifted, and no command starts under a lease. People's writes continue, and pools skip a frozen member.</p>
    <p>Jobs keep their leases and their queue positions. Open approvals are canceled, and are requested again afterwards.</p>
    <div class="field">
      <label for=${id}>Scope</label>
      <input id=${id} name="scope" autocomplete="off" spellcheck=${false} placeholder="Every resource" />
    </div>
  <//>`;
}

/**
 * Lifts only freezes that it shows, so one that begins while it is open stays in force.
 * @param {Freezes} state
 */
function UnfreezeDialog(state) {
  const freezes = describeFreezes(state);
  const [isEmpty, setIsEmpty] = useState(false);
  /** @param {{currentTarget: HTMLInputElement}} event */
  const onChange = ({ currentTarget: { form } }) =>
    setIsEmpty(!new FormData(form ?? undefined).has("number"));

  return html`<${ConfirmDialog} title="Lift the selected freezes?" confirmLabel="Unfreeze" tone="primary"
    blocked=${isEmpty && "Select a freeze to lift."} onConfirm=${unfreeze} onClose=${closeDialog}>
    ${freezes.map(
      ({ number, text }) => html`<label key=${number}>
        <input type="checkbox" name="number" value=${number} defaultChecked onChange=${onChange} /> ${text}
      </label>`,
    )}
    <p>Agents continue immediately. First cancel the jobs and revoke the runs that must not.</p>
  <//>`;
}

export function FreezeButtons() {
  const state = useFreezes();
  if (!state || !hasRole("admin", "approver")) return null;

  return html`
    <${ActionButton} tone="danger" onClick=${() => openDialog(html`<${FreezeDialog} />`)}>Freeze agents<//>
    ${isFrozen(state) && html`<${ActionButton} onClick=${() => openDialog(html`<${UnfreezeDialog} ...${state} />`)}>Unfreeze agents<//>`}`;
}
