// What the inbox and the search know about a pending request without opening it.

import { gatewayCall } from "../gateway/call.js";
import { hasOmissions } from "../summary/read.js";
import { approvalTitle } from "./details.js";
import { isAdmission } from "./operation.js";

/** The number of pending requests that are loaded at once. The API has no filters for them. */
export const PAGE_SIZE = 500;

/**
 * Changes whenever a request arrives or is closed.
 * @param {import("../lib/connection.js").Summary} summary
 */
export const pendingSignal = (summary) => [summary.pending_approvals, summary.newest_pending_approval];

/**
 * @param {any} approval
 * @returns {string}
 */
export function effectOf(approval) {
  if (isAdmission(approval)) return approvalTitle(approval);
  if (approval.summary) return approval.summary.title;
  return gatewayCall(approval.command)?.view?.summary ?? approval.effect ?? approvalTitle(approval);
}

/**
 * Returns whether the full request has a warning. This never changes, so a filtered list keeps its rows.
 * @param {any} approval
 */
export function hasWarning(approval) {
  if (isAdmission(approval)) return !approval.command?.allow;
  if (approval.summary && hasOmissions(approval.summary)) return true;

  const call = gatewayCall(approval.command);
  if (!call || call.isRedacted) return false;
  return !call.view || Boolean(call.view.warnings?.length || call.view.missing?.length);
}

/**
 * Returns whether each word of `text` occurs in the request's effect, resource, run, key or IDs, in any case.
 * @param {any} approval
 * @param {string} text
 * @param {(run: string) => string | null} nameOf
 */
export function matches(approval, text, nameOf) {
  const { id, action, resource, requested_by_run: run } = approval;
  const described = [effectOf(approval), action, resource, run && nameOf(run)].join("\n").toLowerCase();
  // IDs and keys are random, so a short word would occur in some of them by chance.
  const exact = [id, run, approval.operation_id, approval.idempotency_token].map((each) =>
    each?.toLowerCase(),
  );
  const words = text.toLowerCase().split(/\s+/);
  return words.every((word) => described.includes(word) || exact.includes(word));
}
