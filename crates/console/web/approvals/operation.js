// An approval names one resource and one action. Its operation has the others, and the summary of its changes.

import { useApi } from "../lib/poll.js";
import { readSummary } from "../summary/read.js";

/**
 * What a request's operation adds to it.
 * @typedef {object} Extent
 * @property {"loading" | "failed" | "replaced" | "complete"} status A request can be approved only if `complete`.
 * @property {any} operation Has no members until it has loaded.
 * @property {import("../summary/read.js").Summary} [summary] Absent if there is none, or if it is malformed.
 */

/**
 * An agent can name any action `admit`, but only the cluster can give an operation the ID of its run.
 * @param {any} approval
 */
export const isAdmission = (approval) =>
  approval.action === "admit" &&
  approval.operation_id?.split("_")[1] === approval.requested_by_run?.split("_")[1];

/**
 * Loads a request's operation. The request does not reveal whether it has a summary, so every write needs this.
 * @param {any} approval Absent while it is loading.
 * @returns {Extent}
 */
export function useExtent(approval) {
  const isWrite = Boolean(approval?.operation_id) && !isAdmission(approval);
  const { data, error } = useApi(
    isWrite ? `/v1/operations/${approval.operation_id}` : null,
    {},
    { intervalMs: Infinity },
  );
  if (!isWrite) return { status: "complete", operation: {} };
  if (!data) return { status: error ? "failed" : "loading", operation: {} };

  // A new request for the same operation replaces its summary and the scopes that come with it.
  if (data.approval !== approval.id) {
    const covers = data.summary === undefined ? data.covers : undefined;
    return { status: "replaced", operation: { ...data, summary: undefined, covers } };
  }
  return { status: "complete", operation: data, summary: readSummary(data.summary) };
}
