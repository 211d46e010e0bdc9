// Who canceled a job, and why.

import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { before } from "../explore/journal.js";
import { useRun } from "../explore/queries.js";
import { get } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";

/** @import { AuditRecord, Page } from "../explore/types.js" */

const MAX_RECORDS = 200;

/** @type {Record<string, string>} */
const MEANS = {
  "lease.revoke": " by revoking its lease",
  "lease.break_glass": " by break-glass",
  "approval.deny": " by denying its admission",
};

/**
 * Returns the record of the request that has canceled a job.
 * @param {string} job
 */
async function loadRequest(job) {
  /** @type {Page<AuditRecord>} */
  const own = await get("/v1/audit", { run: job, order: "desc", limit: MAX_RECORDS });
  const end = own.items.findLast(
    ({ event, to_state: state }) => event.startsWith("run.") && (state === "ended" || state === "revoked"),
  );
  if (!end || end.principal) return end;

  // The record of a request precedes those of its side effects, which have its time and no principal.
  /** @type {Page<AuditRecord>} */
  const earlier = await get("/v1/audit", { ...before(end.seq), limit: MAX_RECORDS });
  return earlier.items.find((record) => record.principal && record.at === end.at);
}

/** @param {{id: string}} props */
function StoredReason({ id }) {
  const reason = useRun(id, Infinity).data?.reason;
  return html`<strong>The job was canceled</strong>${reason && html`: <${Text} value=${reason} />`}.${" "}
    ${!hasRole("auditor") && html`To see who canceled it, ask for the <strong>auditor</strong> role.`}`;
}

/** @param {{id: string}} props The latest ID of a canceled job. */
export function Cancellation({ id }) {
  const { data: request } = usePoll(hasRole("auditor") ? id : null, () => loadRequest(id), {
    intervalMs: Infinity,
  });

  return html`<${Notice} tone="warning">
    <p>${
      request
        ? html`<strong><${Text} value=${request.principal} /> canceled the job</strong>${MEANS[request.event]} at${" "}
            <${Time} value=${request.at} />: <${Text} value=${request.reason} />`
        : html`<${StoredReason} id=${id} />`
    }</p>
    <p>Its writes were not undone. To reopen it, assign it with <code>--redo</code>.</p>
  <//>`;
}
