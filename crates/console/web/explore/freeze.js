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
import { html, useId } from "../lib/ui.js";
import { closeDialog, openDialog } from "./dialog-host.js";

/** @typedef {{number: number, scope: string | null, reason: string, since: string}} Freeze */
/** @typedef {{freezes: Freeze[], gateway: string | null}} Freezes */

/** @returns {Freezes | undefined} */
function useFreezes() {
  const { summary } = useConnection();
  return useApi(summary && "/v1/freeze", {}, { signal: (latest) => latest.freeze_reason }).data;
}

/** @param {Freezes | undefined} state */
const isFrozen = (state) => Boolean(state && (state.freezes.length > 0 || state.gateway !== null));

/** @param {Freeze} freeze */
const showFreeze = ({ number, scope, reason, since }) => html`<p key=${number}>
  <strong>Agents are frozen${scope && html` on <${Text} mono value=${scope} />`}</strong> since${" "}
  <${Time} value=${since} />: <${Text} value=${reason} />
</p>`;

/** @param {Freezes} props */
const FreezeList = ({ freezes, gateway }) => html`${freezes.map(showFreeze)}
  ${gateway !== null && html`<p><strong>The gateway is frozen</strong> and rejects new calls: <${Text} value=${gateway} /></p>`}`;

export function FreezeBanner() {
  const state = useFreezes();
  if (!isFrozen(state)) return null;

  return html`<${Notice} tone="warning" role="status">
    <${FreezeList} ...${state} />
    <p>An admin or approver can lift a freeze under <a href=${urls.leases()}>Leases</a>.</p>
  <//>`;
}

/** @param {boolean} frozen */
const setFreeze = (frozen) => (/** @type {string} */ reason, /** @type {FormData} */ form) => {
  const scope = String(form.get("scope") ?? "").trim();
  return write("POST", "/v1/freeze", { frozen, reason, scopes: scope ? [scope] : [] });
};

function FreezeDialog() {
  const id = useId();
  return html`<${ConfirmDialog} title="Freeze the agents?" confirmLabel="Freeze" onConfirm=${setFreeze(true)}
    reasonHint="Shown to agents and recorded in the audit journal." onClose=${closeDialog}>
    <p>Guards and gateways stop the writes of agents until the freeze is lifted. People's writes continue.</p>
    <p>Jobs keep their leases and their queue positions. Open approvals are canceled, and are requested again afterwards.</p>
    <div class="field">
      <label for=${id}>Scope</label>
      <input id=${id} name="scope" autocomplete="off" spellcheck=${false} placeholder="Every resource" />
    </div>
  <//>`;
}

/** @param {Freezes} state */
function UnfreezeDialog(state) {
  const id = useId();
  const scopes = state.freezes.flatMap(({ scope }) => scope ?? []);
  return html`<${ConfirmDialog} title="Lift the freeze?" confirmLabel="Unfreeze" tone="primary"
    onConfirm=${setFreeze(false)} onClose=${closeDialog}>
    <${FreezeList} ...${state} />
    <p>Agents continue immediately. First cancel the jobs and revoke the runs that must not.</p>
    ${
      scopes.length > 0 &&
      html`<div class="field">
        <label for=${id}>Freeze to lift</label>
        <select id=${id} name="scope">
          <option value="">Every freeze</option>
          ${scopes.map((scope) => html`<option value=${scope}>${scope}</option>`)}
        </select>
      </div>`
    }
  <//>`;
}

export function FreezeButtons() {
  const state = useFreezes();
  if (!state || !hasRole("admin", "approver")) return null;

  const isWholeTenant = state.freezes.some(({ scope }) => scope === null);
  return html`
    ${!isWholeTenant && html`<${ActionButton} tone="danger" onClick=${() => openDialog(html`<${FreezeDialog} />`)}>Freeze agents<//>`}
    ${isFrozen(state) && html`<${ActionButton} onClick=${() => openDialog(html`<${UnfreezeDialog} ...${state} />`)}>Unfreeze agents<//>`}`;
}
