/** The results of `ringfence.begin_write`, and the messages for its refusals. */
import { CODES, type RejectionCode } from "../common/codes.js";
import { Rejection } from "../common/rejection.js";
import type { Attempt } from "../write/attempt.js";

export type Verdict = Permit | StoredResult | Refusal;

export interface Permit {
  verdict: "permitted";
  /** The number of claims of the key, including this one. */
  begun: number;
  deadline_unix_ms: number | null;
  needs_approval?: boolean;
  /** Whether the database notes the changed rows, and decides after the handler whether they need approval. */
  summary?: true;
  version_floor?: number;
  /** Whether any table is protected. */
  tracked?: true;
  /** Whether the resource belongs to a protected table, and its version has been compared. */
  protected?: boolean;
  version?: number | null;
  /** The read position for the response. */
  position?: string;
}

export interface StoredResult {
  verdict: "done";
  outcome: "replayed" | "reused";
  state: string;
  status: number;
  headers: [string, string][];
  /** Base64. */
  body: string;
}

export interface Refusal {
  verdict: "refused";
  error: RejectionCode;
  state?: string;
  lease?: string;
  fence?: number;
  newer?: { fence: number; duplicate?: boolean };
  left_ms?: number | null;
  what?: string;
  withdrawn?: boolean;
  failover?: boolean;
  /** After a failover, the time until a renewed grant can pass. */
  retry_after_ms?: number;
  /** The headers that outlast a response which is not stored. */
  kept_headers?: [string, string][];
  /** Whether the conflict is with a change from before the latest read, because the body is older. */
  same_body?: true;
  policy?: boolean;
  /** The reason for a freeze. */
  frozen?: string;
  other_cluster?: string;
  other_account?: true;
  /** The next five members come from the checks of protected tables. */
  changes?: object[];
  resource?: string;
  resources?: string[];
  version?: number | null;
  detail?: string;
  /** Whether the resource has changed while the handler changed no protected row in the guard's transaction. */
  wrote_nothing?: true;
  /** The next four members come from the end of a write with a summary. */
  summary?: object;
  covers?: string[];
  further_actions?: string[];
  scopes?: string[];
  /** The columns in which an approved write differs from its summary. */
  columns?: string[];
  /** Set by the guard itself, for an attempt's `failure`. */
  rejection?: Rejection;
}

const DETAILS: Partial<Record<RejectionCode, string>> = {
  out_of_scope: "no scope of the grant covers this resource; acquire a lease that includes it",
  action_not_permitted:
    "the grant does not allow this action; check the lease's mode and actions, and the run's authority",
  stale_fence: "the lease has ended or was superseded; acquire a new lease and reread the resource",
  grant_expired: "the grant has expired; renew the lease or acquire a new one, and send the new grant",
  fingerprint_conflict:
    "the idempotency key was used for a different command or route; resend the original request, or use a new key",
  operation_in_progress: "an operation on this resource is in progress; retry with the same idempotency key",
  outcome_unknown: "an operation on this resource has an unknown outcome; resolve that operation first",
  answer_too_large: "the operation has ended, but its response was too large or secret; read the resource",
  key_retired: "the operation has ended, and its response is no longer retained; read the resource",
  approval_required: "this action requires an approval; send its statement in `Ringfence-Approval`",
  approval_expired: "the approval has expired; request a new approval",
  approval_consumed: "another operation has used this approval; request a new approval",
};

/** Throws if a route relies on the database for a check that the database has not made. */
export function checkProtection(permit: Permit, attempt: Attempt): void {
  const { protection, versioned, resource, checkPositions, expected } = attempt;
  if (!protection || permit.protected) return;
  // The resource of a create route, such as `notes/new`, is not that of a row.
  if (permit.tracked && !versioned && checkPositions !== "direct") {
    if (!expected) return;
    throw new Rejection("invalid_precondition", `${resource} has no version; remove the precondition`);
  }
  throw new Error(
    `no protected table has the resource ${resource}; call \`ringfence.protect\` with the route's template`,
  );
}

/** Returns whether the caller must read the listed resources, which sending a version would not replace. */
export function isAboutPositions({ members }: Rejection): boolean {
  return "resources" in members;
}

export function rejectionFor(refusal: Refusal, attempt?: Attempt): Rejection {
  if (refusal.rejection) return refusal.rejection;
  if (refusal.failover) {
    const detail = "the database has failed over or restarted; retry with the grant of the next renewal";
    return new Rejection("busy", detail, { field: "grant", retry_after_ms: refusal.retry_after_ms ?? 1000 });
  }
  if (refusal.frozen) {
    const advice = "after `ringfence unfreeze`, retry with the grant of the next renewal";
    return new Rejection("busy", `agents are frozen (${refusal.frozen}); ${advice}`, { field: "grant" });
  }
  if (refusal.policy) {
    const detail =
      "the policies have changed since this grant was signed; renew the lease, and retry with the new grant";
    return new Rejection("busy", detail, { field: "grant", retry_after_ms: 0 });
  }
  const { error, state, lease, fence, newer } = refusal;
  const members: Record<string, unknown> = { state, lease, fence, current_fence: newer?.fence };
  if (refusal.resources) members.resources = refusal.resources;
  else if (error === "stale_version") members.expected_etag = attempt?.expected?.etag;
  if (refusal.version != null) members.current_etag = `"${refusal.version}"`;
  if (refusal.resource) members.resource = refusal.resource;
  // An approval of this command would not cover another row that the handler has changed.
  if (
    error === "approval_required" &&
    attempt &&
    (refusal.resource ?? attempt.resource) === attempt.resource
  ) {
    members.action = attempt.action;
    members.command = attempt.command ?? null;
    Object.assign(members, claimMembers(attempt), summaryMembers(refusal));
  }
  if (refusal.changes) members.changes = refusal.changes;
  if (refusal.same_body) members.same_body = true;
  if (refusal.columns) members.columns = refusal.columns;
  if (refusal.scopes) members.scopes = refusal.scopes;
  if (error === "outcome_unknown") members.state = "unknown";
  if (error === "operation_in_progress") {
    members.state = "running";
    members.retry_after_ms = Math.min(Math.max(refusal.left_ms ?? 1000, 100), 1000);
  }
  const rejection = new Rejection(error, refusal.detail ?? detail(refusal), members);
  return Object.assign(rejection, { headers: refusal.kept_headers ?? [] });
}

function detail({ error, what, withdrawn, newer, other_cluster, other_account }: Refusal): string {
  if (other_account) return "another account has used this idempotency key or business key; use a new one";
  if (other_cluster) {
    return `the operation is recorded under another cluster, ${other_cluster}; the service's owner must adopt or discard its records`;
  }
  if (withdrawn) return "the approval was withdrawn; request a new approval if it is still needed";
  if (newer?.duplicate) {
    return "another lease used this fence; acquire a new lease, and check the cluster for a rolled-back node";
  }
  if (what === undefined) return DETAILS[error] ?? CODES[error][3];
  const advice =
    what === "the command"
      ? "send `Ringfence-Preview: true` to get the exact command to submit for approval"
      : "request approval for this exact write";
  return `the approval is not valid for this request: ${what} does not match; ${advice}`;
}

/** Returns the members that a dry run adds to those of {@link claimMembers}. Its lists include the declared ones. */
export function summaryMembers({
  summary,
  covers,
  further_actions,
}: Partial<Record<"summary" | "covers" | "further_actions", unknown>>): object {
  if (!summary) return {};
  return { summary, ...(covers ? { covers } : {}), ...(further_actions ? { further_actions } : {}) };
}

/** Returns the members that a client copies from a preview or a rejection to request an approval. */
export function claimMembers({ further, checkPositions, positions, disregardsIndependent }: Attempt): object {
  // Without this item, the receipt of any change would supersede the approval.
  const suffix = disregardsIndependent ? ",disregards=independent" : "";
  return checkPositions && positions ? { ...further, read_positions: positions + suffix } : { ...further };
}
