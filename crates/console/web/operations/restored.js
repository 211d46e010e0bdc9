// The warning on an operation or approval whose state in a backup may not have been its last.

import { Notice } from "../components/states.js";
import { describeRestore, useRestoreAfter } from "../lib/restore.js";
import { html } from "../lib/ui.js";

/** @param {{createdAt: string}} props */
export function RestoreNotice({ createdAt }) {
  const restoredAt = useRestoreAfter(createdAt);
  return (
    restoredAt &&
    html`<${Notice} tone="warning">
      ${describeRestore(restoredAt)} If this request was still open at the backup, it may have been executed. Check the target before a retry.
    <//>`
  );
}
