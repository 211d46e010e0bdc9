// The end of a request for approval.

import { StateBadge } from "../components/badge.js";
import { Text } from "../components/text.js";
import { useApi } from "../lib/poll.js";
import { html } from "../lib/ui.js";

/**
 * Returns why a superseded request was canceled, or null if its reviewed state has changed instead. It is undefined
 * until that is known. The cluster supersedes the approval of an operation that is canceled, and those that a freeze stops.
 * @param {any} approval
 * @returns {string | null | undefined}
 */
export function useCancellation(approval) {
  const isSuperseded = approval?.state === "superseded";
  const path = isSuperseded && approval.operation_id ? `/v1/operations/${approval.operation_id}` : null;
  const { data: operation, error } = useApi(path, {}, { intervalMs: Infinity });

  if (isSuperseded && approval.reason) return `a freeze stopped it: ${approval.reason}`;
  if (!path || error) return null;
  if (!operation) return undefined;

  const isCanceled = operation.state === "canceled" && operation.cancel_reason !== "approval_superseded";
  if (!isCanceled || operation.approval !== approval.id) return null;
  return operation.cancel_reason === "requested" ? "a client canceled its operation" : operation.detail;
}

/** @typedef {{approval: any, cancellation: string | null | undefined}} Props */

/** @param {Props} props */
export const ApprovalBadge = ({ approval, cancellation }) =>
  cancellation !== undefined && html`<${StateBadge} state=${cancellation ? "canceled" : approval.state} />`;

/** @param {Props} props */
export function Outcome({ approval, cancellation }) {
  const approver = html`<${Text} value=${approval.approved_by} />`;
  const earlierApproval = approval.approved_by && html`${" "}It had been approved by ${approver}.`;

  switch (approval.state) {
    case "approved":
      return html`Approved by ${approver}. The agent can proceed.`;
    case "consumed":
      return html`Approved by ${approver}, and used.`;
    case "denied":
      return html`Denied by <${Text} value=${approval.denied_by} />: <${Text} value=${approval.reason} />`;
    case "superseded":
      if (cancellation === undefined) return "No longer pending.";
      if (cancellation) return html`Canceled: <${Text} value=${cancellation} />.${earlierApproval}`;
      return html`Superseded: the reviewed state has changed. The agent must request a new approval.${earlierApproval}`;
    case "expired":
      return html`Expired or canceled before it was used.${earlierApproval}`;
    default:
      return "No longer pending.";
  }
}
