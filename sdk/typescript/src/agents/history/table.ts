/**
 * The table that says which calls keep a job from finishing. This module does no I/O.
 *
 * It compares no versions, and never asks which call has replaced which, because both would need a guess.
 */
import type { Operation } from "../../common/types.js";
import { shortHash, type UnappliedCall } from "../common/calls.js";
import type { CallRecord, Ledger } from "./ledger.js";
import { TOLD } from "../common/receipts.js";

export type State = Exclude<UnappliedCall["state"], "held">;
type Blocks = "no" | "yes" | "until read" | "until told";

/** Whether a call blocks in the attempt that last sent it, and in a later attempt. */
const TABLE: Record<State, [Blocks, Blocks]> = {
  refused: ["no", "no"],
  denied: ["no", "no"],
  unknown: ["yes", "yes"],
  half_done: ["yes", "yes"],
  pending: ["yes", "yes"],
  conflict: ["until read", "until told"],
  failed: ["yes", "until told"],
  expired: ["yes", "until told"],
  approved: ["yes", "until told"],
};

/** The request for approval of one write, as the cluster shows it now. */
export interface ApprovalRequest {
  /** `failed` is a write that has failed after its approval, or has needed none. */
  state: "pending" | "approved" | "denied" | "expired" | "failed";
  approval?: string;
  /** The approver's reason for a denial. */
  reason?: string;
}

/** A call that was not applied. */
export interface Row {
  record: CallRecord;
  state: State;
  /** The IDs of its pending requests, if the cluster has named them. */
  approvals: string[];
  /** The reason of an approver who has denied one of its writes. */
  reason?: string;
  /** Proves that a conversation was shown the call in this state. */
  receipt: string;
}

export function toldReceipt(record: CallRecord, state: string): string {
  return TOLD + shortHash(record.receipt, state).slice(0, 10);
}

/** Returns the proof that a conversation has read the resource of a conflict again. */
export function rereadReceipt(record: CallRecord): string {
  return toldReceipt(record, "read");
}

/** `approvalState` is that of the operation's approval, and matters only while the operation waits. */
export function requestOf(operation: Operation, approvalState?: string): ApprovalRequest {
  const { approval, state, cancel_reason } = operation;
  if (cancel_reason === "approval_denied") return { state: "denied" };
  if (!awaitsApproval(operation)) return { state: approval && state === "canceled" ? "expired" : "failed" };

  if (approvalState === "pending") return { state: "pending", approval: approval! };
  if (approvalState === "denied") return { state: "denied" };
  // An operation still waits after its approval has been superseded.
  return { state: approvalState === "approved" || approvalState === "consumed" ? "approved" : "expired" };
}

export function awaitsApproval({ approval, state }: Operation): boolean {
  return Boolean(approval) && (state === "awaiting_approval" || state === "queued");
}

/** Returns the operations that decide a call's state. A later rejection overrules its request. */
export function operationsOf(record: CallRecord): string[] {
  if (record.isConflict || ["refused", "forbidden", "denied"].includes(record.failure.kind)) return [];
  return unwrittenOperations(record);
}

/** Returns the operations that `rowOf` needs. Those of a denied call have only its reason to add. */
export function operationsToRead(record: CallRecord): string[] {
  return record.failure.kind === "denied" ? unwrittenOperations(record) : operationsOf(record);
}

function unwrittenOperations({ entries }: CallRecord): string[] {
  return entries
    .filter(({ outcome }) => outcome === "not_done")
    .flatMap((each) => each.approval_operation ?? each.operation ?? []);
}

/** `requests` are by operation. */
export function rowOf(record: CallRecord, requests: ReadonlyMap<string, ApprovalRequest>): Row {
  const own = operationsOf(record).flatMap((each) => requests.get(each) ?? []);
  const approvals = own.filter((each) => each.state === "pending").flatMap((each) => each.approval ?? []);
  const state = stateOf(record, new Set(own.map((each) => each.state)));
  const [reason] = operationsToRead(record).flatMap((each) => requests.get(each)?.reason ?? []);
  return { record, state, approvals, reason, receipt: toldReceipt(record, state) };
}

function stateOf(record: CallRecord, requests: Set<string>): State {
  const { kind } = record.failure;
  if (record.entries.some((each) => each.outcome === "unknown" && !each.resolution)) return "unknown";
  // A stored history can lack the operation of a write to a guard.
  if (requests.has("pending") || (kind === "pending" && requests.size === 0)) return "pending";
  // A record without a reply stands for the rest of a call that has already written.
  if (record.hasWritten || !record.reply) return "half_done";

  if (record.isConflict) return "conflict";
  // A write that a restore has lost is still owed, whatever became of the call's other steps.
  if (record.entries.some(({ outcome }) => outcome === "lost")) return "failed";
  if (kind === "refused" || kind === "forbidden") return "refused";
  if (requests.has("approved")) return "approved";
  if (requests.has("expired")) return "expired";
  return kind === "denied" || (requests.has("denied") && requests.size === 1) ? "denied" : "failed";
}

export function isShown(row: Row, receipts: ReadonlySet<string>): boolean {
  if (receipts.has(row.receipt)) return true;
  // A model that has left an approval unused has given its call up, even if another write then voids it.
  if (row.state === "expired") return receipts.has(toldReceipt(row.record, "approved"));
  return row.state === "conflict" && receipts.has(rereadReceipt(row.record));
}

/** `receipts` are those of the results to which a model has replied. */
export function blocks(row: Row, ledger: Ledger, receipts: ReadonlySet<string>): boolean {
  const [current, later] = TABLE[row.state];
  const rule = row.record.entry.called_in === ledger.attempt ? current : later;
  if (rule === "until read")
    return !receipts.has(rereadReceipt(row.record)) && !gatewayHasSeenRead(row.record, ledger);
  if (rule === "until told") return !isShown(row, receipts);
  return rule === "yes";
}

/** The worker cannot tell what an MCP tool reads, but the gateway admits no write without that read. */
function gatewayHasSeenRead(conflict: CallRecord, ledger: Ledger): boolean {
  return ledger.records.some(
    (later) =>
      later.order > conflict.order &&
      later.tool === conflict.tool &&
      !later.isConflict &&
      later.entries.some((each) => each.operation) &&
      later.subjects.some((each) => conflict.subjects.includes(each)),
  );
}

/** Returns the requests for which a job can pause. If anything else blocks it, its queue must retry it. */
export function awaitedApprovals(blocking: Row[]): string[] {
  if (!blocking.every((each) => each.state === "pending" && each.approvals.length > 0)) return [];
  return [...new Set(blocking.flatMap((each) => each.approvals))];
}
