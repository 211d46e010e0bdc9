// Buttons that end leases and runs or freeze the gateway. Each is shown only to roles that may use it.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { DefinitionList } from "../components/layout.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { write } from "../lib/api.js";
import { useConnection } from "../lib/connection.js";
import { hasRole, session } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { closeDialog, openDialog } from "./dialog-host.js";

/** @import { Run } from "./types.js" */

/** @typedef {{lease: string, run: string, fence: number, scopes: string[]}} HeldLease */

/**
 * Returns whether the session manages a run's leases as its creator. The server acts as admin if it can.
 * @param {Run | null | undefined} run
 */
export function isCreator(run) {
  const role = ["admin", "orchestrator"].find((name) => hasRole(name));
  return Boolean(
    run?.created_by.startsWith(`${role}:`) && session.value?.principals.includes(run.created_by),
  );
}

/** @param {{held: HeldLease}} props */
const LeaseSummary = ({ held }) =>
  html`<${DefinitionList} items=${[
    ["Holder", html`<${RunLink} id=${held.run} />`],
    ["Fence", held.fence],
    ["Scope", held.scopes.map((scope) => html`<div><${ResourceLink} resource=${scope} /></div>`)],
  ]} />`;

/** @param {{held: HeldLease, owner?: Run | null, small?: boolean}} props */
export function RevokeLeaseButton({ held, owner, small = false }) {
  if (!hasRole("admin") && !isCreator(owner)) return null;
  const revoke = (/** @type {string} */ reason) =>
    write("POST", `/v1/leases/${held.lease}/revoke`, { fence: held.fence, reason });
  const confirm = () =>
    openDialog(html`<${ConfirmDialog} title="Revoke this lease?" confirmLabel="Revoke lease"
      onConfirm=${revoke} onClose=${closeDialog}>
      <${LeaseSummary} held=${held} />
      <p>
        The lease ends on all of its scopes, and its running operations become unknown. The holder may keep
        working: a target rejects its writes once it sees a newer fence.
      </p>
    <//>`);
  return html`<${ActionButton} tone="danger" small=${small} onClick=${confirm}
    aria-label="Revoke the lease with fence ${held.fence}">Revoke<//>`;
}

/** @param {{held: HeldLease}} props */
export function ReleaseLeaseButton({ held }) {
  const confirm = () =>
    openDialog(html`<${ConfirmDialog} title="Release this lease?" confirmLabel="Release lease" tone="primary"
      reason=${false} onConfirm=${() => write("DELETE", `/v1/leases/${held.lease}`)} onClose=${closeDialog}>
      <${LeaseSummary} held=${held} />
      <p>Release it only when the work is finished. The next waiter is granted its lease immediately.</p>
    <//>`);
  return html`<${ActionButton} tone="primary" onClick=${confirm}>Release<//>`;
}

/** @param {{run: Run}} props */
export function RevokeRunButton({ run }) {
  if (run.state !== "active" || (!hasRole("admin") && !isCreator(run))) return null;
  const revoke = (/** @type {string} */ reason) => write("POST", `/v1/runs/${run.id}/revoke`, { reason });
  const confirm = () =>
    openDialog(html`<${ConfirmDialog} title="Revoke this run?" confirmLabel="Revoke run"
      onConfirm=${revoke} onClose=${closeDialog}>
      <div><${RunLink} id=${run.id} name=${run.name} /></div>
      <p>Its credential stops working, its leases end, and its running operations become unknown.</p>
    <//>`);
  return html`<${ActionButton} tone="danger" onClick=${confirm}>Revoke run<//>`;
}

/** @param {boolean} frozen */
const setFreeze = (frozen) => (/** @type {string} */ reason) =>
  write("POST", "/v1/gateway/freeze", { frozen, reason });

const confirmFreeze = () =>
  openDialog(html`<${ConfirmDialog} title="Freeze gateway calls?" confirmLabel="Freeze"
    reasonHint="Shown to agents and recorded in the audit journal." onConfirm=${setFreeze(true)} onClose=${closeDialog}>
    <p>All new gateway calls of this tenant are rejected until the freeze is lifted.</p>
    <p>
      Pending and unused approvals and allowances are voided, and runs that await admission are revoked.
      Unfreezing does not restore them.
    </p>
    <p>Calls that have started, leases, and direct writes to guarded services continue.</p>
  <//>`);

/** @param {string} reason */
const confirmUnfreeze = (reason) =>
  openDialog(html`<${ConfirmDialog} title="Unfreeze gateway calls?" confirmLabel="Unfreeze" tone="primary"
    onConfirm=${setFreeze(false)} onClose=${closeDialog}>
    <p>The reason for the freeze was: <${Text} value=${reason} /></p>
    <p>Agents can use the gateway again immediately. First revoke the runs that must not continue.</p>
  <//>`);

export function FreezeButton() {
  const { summary } = useConnection();
  if (!summary || !hasRole("admin", "approver")) return null;
  const reason = summary.freeze_reason;
  return reason === null
    ? html`<${ActionButton} tone="danger" onClick=${confirmFreeze}>Freeze gateway<//>`
    : html`<${ActionButton} onClick=${() => confirmUnfreeze(reason)}>Unfreeze gateway<//>`;
}
