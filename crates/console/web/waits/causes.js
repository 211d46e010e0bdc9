// The causes of a wait other than leases, such as an approval or a missing worker.

import { pendingSignal } from "../approvals/pending.js";
import { Sentence } from "../components/sentence.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";

/** @import { Cause, Explanation } from "./types.js" */

/**
 * Polls the server's explanation of a lease, a run or a job, which `ringfence why` also prints.
 * @param {string | null} id
 * @param {number} intervalMs
 * @returns {import("../lib/poll.js").Query<Explanation>}
 */
export const useExplanation = (id, intervalMs) =>
  useApi(id && `/v1/why/${encodeURIComponent(id)}`, {}, { intervalMs, signal: pendingSignal });

/** @param {Cause} cause */
function linkOf({ kind, approval, operation }) {
  if (approval) {
    return html`<a href=${urls.approval(approval)}>${kind.startsWith("denied") ? "Show the denial" : "Show the request"}</a>`;
  }
  return operation && html`<a href=${urls.operation(operation)}>Show the operation</a>`;
}

/** @param {{causes: Cause[]}} props */
export const Causes = ({ causes }) =>
  causes.map((cause) => html`<p class="cause"><${Sentence} value=${cause.text} /> ${linkOf(cause)}</p>`);

/**
 * For a list, which can have many of these, and therefore polls less often.
 * @param {{id: string}} props
 */
export const CausesOf = ({ id }) =>
  html`<${Causes} causes=${useExplanation(id, 30_000).data?.causes ?? []} />`;
