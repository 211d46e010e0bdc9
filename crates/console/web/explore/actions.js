// Buttons that end leases and runs. Each is shown only to roles that may use it.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { DefinitionList } from "../components/layout.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { CancelsJob, EndsAttempt, loadJobOfLease, loadOpenJob } from "../jobs/consequences.js";
import { get, write } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";
import { hasRole, session } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { closeDialog, openDialog } from "./dialog-host.js";

/** @import { Lease, Run } from "./types.js" */

/** @typedef {{lease: string, run: string, fence: number}} HeldLease */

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

/**
 * A list shows a lease under one of its scopes, so the dialog reads the others and its job before it can be confirmed.
 * @param {{held: HeldLease, children: import("../lib/ui.js").Children}} props Also those of `ConfirmDialog`.
 */
function LeaseDialog({ held, children, ...dialog }) {
  /** @type {() => Promise<[Lease, import("../jobs/types.js").Job | null]>} */
  const load = () => Promise.all([get(`/v1/leases/${held.lease}`), loadJobOfLease(held)]);
  const { data, error } = usePoll(held.lease, load, { intervalMs: Infinity });
  const [lease, job] = data ?? [];
  const scopes = lease?.write_set.map(({ scope }) => html`<div><${ResourceLink} resource=${scope} /></div>`);
  const blocked = !data && (error ? "The lease could not be loaded." : "Loading the lease's scopes…");

  return html`<${ConfirmDialog} ...${dialog} blocked=${blocked} onClose=${closeDialog}>
    <${DefinitionList} items=${[
      ["Holder", html`<${RunLink} id=${held.run} />`],
      ["Fence", held.fence],
      ["Scopes", scopes],
    ]} />
    ${job && html`<${CancelsJob} job=${job} />`}
    ${children}
  <//>`;
}

/** @param {{held: HeldLease, owner?: Run | null, small?: boolean}} props */
export function RevokeLeaseButton({ held, owner, small = false }) {
  if (!hasRole("admin") && !isCreator(owner)) return null;
  const revoke = (/** @type {string} */ reason) =>
    write("POST", `/v1/leases/${held.lease}/revoke`, { fence: held.fence, reason });
  const confirm = () =>
    openDialog(html`<${LeaseDialog} held=${held} title="Revoke this lease?" confirmLabel="Revoke lease" onConfirm=${revoke}>
      <p>
        The lease ends on all of its scopes, and its running operations become unknown. The next waiter gets them
        after any lock delay. This does not stop the holder's process, but a target rejects its writes once it sees a
        newer fence.
      </p>
    <//>`);
  return html`<${ActionButton} tone="danger" small=${small} onClick=${confirm}
    aria-label="Revoke the lease with fence ${held.fence}">Revoke<//>`;
}

/** @param {{held: HeldLease}} props */
export function ReleaseLeaseButton({ held }) {
  const confirm = () =>
    openDialog(html`<${LeaseDialog} held=${held} title="Release this lease?" confirmLabel="Release lease" tone="primary"
      reason=${false} onConfirm=${() => write("DELETE", `/v1/leases/${held.lease}`)}>
      <p>
        Release it only when the work is finished. Its running operations become unknown, and the next waiter is granted
        its lease immediately.
      </p>
    <//>`);
  return html`<${ActionButton} tone="primary" onClick=${confirm}>Release<//>`;
}

/** @param {{run: Run}} props */
function RevokeRunDialog({ run }) {
  const { data: job, error } = usePoll(run.id, () => loadOpenJob(run.id), { intervalMs: Infinity });
  const blocked = job === undefined && (error ? "The run could not be loaded." : "Loading the run…");
  const revoke = (/** @type {string} */ reason) => write("POST", `/v1/runs/${run.id}/revoke`, { reason });

  return html`<${ConfirmDialog} title="Revoke this run?" confirmLabel="Revoke run" blocked=${blocked}
    onConfirm=${revoke} onClose=${closeDialog}>
    <div><${RunLink} id=${run.id} name=${run.name} /></div>
    ${job && html`<${job.id === run.id ? CancelsJob : EndsAttempt} job=${job} />`}
    <p>Its credential stops working for good, its leases and waits end, and its running operations become unknown.</p>
  <//>`;
}

/** @param {{run: Run}} props */
export function RevokeRunButton({ run }) {
  if (run.state !== "active" || (!hasRole("admin") && !isCreator(run))) return null;
  const confirm = () => openDialog(html`<${RevokeRunDialog} run=${run} />`);
  return html`<${ActionButton} tone="danger" onClick=${confirm}>Revoke run<//>`;
}
