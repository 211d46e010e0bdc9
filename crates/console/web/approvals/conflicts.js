// The other requests and leases that compete for an approval's resource.

import { Badge } from "../components/badge.js";
import { ApprovalLink, LeaseLink, RunLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Text } from "../components/text.js";
import { get } from "../lib/api.js";
import { useApi, usePoll } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";

/** @import { Page } from "../explore/types.js" */
/** @import { Job } from "../jobs/types.js" */

const MAX_REQUESTS = 20;

/**
 * Returns whether a run belongs to the job that has made the request, as its own run or as an attempt.
 * @param {string} run
 * @param {any} approval
 */
async function isOwnJob(run, approval) {
  const { name } = await get(`/v1/runs/${run}`);
  /** @type {Page<Job>} */
  const { items } = await get("/v1/assignments", { job: name });
  return items.some((job) => {
    const runs = [job.id, ...job.attempts.map((attempt) => attempt.run)];
    return (
      runs.includes(run) && (runs.includes(approval.requested_by_run) || job.waits_for?.includes(approval.id))
    );
  });
}

/**
 * Returns the leases that exclude the requester, once they are known. Optimistic ones exclude no writer of their kind.
 * @param {any} approval
 * @returns {any[] | undefined}
 */
function useRivalHolders(approval) {
  /** @type {any[]} */
  const holders = approval.holders.filter(
    (/** @type {any} */ { run, mode }) => mode !== "optimistic" && run !== approval.requested_by_run,
  );
  const runs = [...new Set(holders.filter(({ mode }) => mode === "exclusive").map(({ run }) => run))];
  const { data: isOwn, error } = usePoll(
    runs.length > 0 ? `${approval.id} ${runs}` : null,
    () => Promise.all(runs.map((run) => isOwnJob(run, approval))),
    { intervalMs: Infinity },
  );
  if (runs.length > 0 && !isOwn && !error) return undefined;
  return holders.filter(({ run }) => !isOwn?.[runs.indexOf(run)]);
}

/** @param {any} holder */
const showHolder = (holder) => html`<li key=${holder.lease + holder.scope}>
  <${RunLink} id=${holder.run} /> <${Badge} tone="warning">${holder.mode}<//>
  <div class="small muted">
    Holds <${Text} mono value=${holder.scope} /> with <${LeaseLink} id=${holder.lease} />
    ${holder.purpose && html`: <${Text} value=${holder.purpose} />`}
  </div>
</li>`;

/** @param {any} operation */
const showRequest = (operation) => html`<li key=${operation.id}>
  ${operation.run && html`<${RunLink} id=${operation.run} />`} <${Badge} tone="warning">pending<//>
  <div class="small muted">
    Requests <${Text} mono value=${operation.action} /> with <${ApprovalLink} id=${operation.approval} />
  </div>
</li>`;

/**
 * Returns the conflicts for a definition list, or `null` if there are none.
 * @param {any} approval
 */
export function useConflicts(approval) {
  const holders = useRivalHolders(approval);
  const { data, error } = useApi(
    approval.resource ? "/v1/operations" : null,
    { resource: approval.resource, state: "awaiting_approval", limit: MAX_REQUESTS },
    { intervalMs: 30_000, signal: (summary) => [summary.pending_approvals, summary.newest_pending_approval] },
  );
  /** @type {any[]} */
  const requests = data?.items.filter((/** @type {any} */ { id }) => id !== approval.operation_id) ?? [];

  const items = [...(holders ?? []).map(showHolder), ...requests.map(showRequest)];
  if (items.length > 0) {
    return html`<${ShortList} items=${items} noun="conflicts" class="stack tight" />
      ${data?.next_cursor && html`<p class="hint">Only the oldest ${MAX_REQUESTS} requests were read. See <a href=${urls.inbox({ q: approval.resource })}>all of them</a>.</p>`}`;
  }
  if (error) return html`<strong>Could not be loaded</strong>`;
  const isLoading = !holders || (approval.resource && !data);
  return isLoading ? html`<span class="muted">Loading…</span>` : null;
}
