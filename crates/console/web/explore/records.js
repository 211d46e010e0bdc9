// Classification and description of audit records.

import { formatDuration, humanize } from "../lib/format.js";

/** @import { AuditRecord } from "./types.js" */

/** @typedef {"accepted" | "replayed" | "rejected" | "unknown"} WriteOutcome */

export const RECEIPT = "target.receipt";

/** @type {Record<string, string>} */
const END_REASONS = {
  released: "released",
  expired: "expired",
  max_hold: "max hold reached",
  stalled: "stalled",
  revoked: "revoked",
  run_ended: "run ended",
  break_glass: "break-glass",
  restored: "cluster restored",
  timed_out: "timed out",
  canceled: "canceled",
  abandoned: "abandoned",
};

/**
 * The request behind each event, and its description after it succeeds.
 * @type {Record<string, [string, string]>}
 */
const REQUESTS = {
  "run.create": ["Run creation", "Run created"],
  "run.join": ["Run join", "Run joined"],
  "run.extend": ["Extension of a run", "Run extended"],
  "assignment.create": ["Assignment of a job", "Job assigned"],
  "assignment.redo": ["Redo of a job", "Job assigned for a redo"],
  "assignment.continue": ["Continuation of a job", "Job continued"],
  "assignment.take": ["Takeover", "Job taken over"],
  "assignment.begin_step": ["Step", "Step called"],
  "assignment.send": ["Write of a job", "Write announced"],
  "assignment.end_step": ["End of a step", "Step ended"],
  "assignment.report": ["Outcome report", "Outcomes of writes reported"],
  "assignment.resume": ["Resumption of a job", "Job resumed"],
  "assignment.repeat_step": ["Report of a repeated name", "Name of a step used twice"],
  "assignment.adopt": ["Adoption of writes", "Steps adopt the writes of other clients"],
  "assignment.mark": ["Mark of reads", "Reads marked"],
  "assignment.pause": ["Pause of a job", "Job paused"],
  "assignment.resolve": ["Resolution of a step", "Step resolved"],
  "assignment.load": ["Loading of a job", "Job loaded from the archive"],
  "job.stuck": ["Job", "Job needs a person"],
  "job.unapplied": ["Job", "Job left tool calls unapplied"],
  "assignment.finish": ["End of a job", "Job finished"],
  "gateway.lock": ["Lock change", "Lock changed"],
  "gateway.session": ["MCP session change", "MCP session changed"],
  "run.accept": ["Acceptance of changes", "Changes accepted"],
  "run.end": ["End of run", "Run ended"],
  "run.revoke": ["Run revocation", "Run revoked"],
  "run.heartbeat": ["Heartbeat", "Leases renewed by heartbeat"],
  "lease.acquire": ["Lease request", "Lease granted"],
  "lease.queued": ["Wait", "Joined the wait queue"],
  "lease.granted": ["Grant", "Lease granted"],
  "lease.break_glass": ["Break-glass", "Lease granted by break-glass"],
  "lease.renew": ["Lease renewal", "Lease renewed"],
  "lease.renew_many": ["Batch renewal", "Leases renewed"],
  "lease.release": ["Lease release", "Lease released"],
  "lease.cancel": ["Lease cancellation", "Lease request canceled"],
  "lease.revoke": ["Lease revocation", "Lease revoked"],
  "operation.create": ["Claim", "Operation claimed"],
  "operation.start": ["Operation start", "Operation started"],
  "operation.complete": ["Outcome report", "Operation completed"],
  "operation.cancel": ["Operation cancellation", "Operation canceled"],
  "operation.requeue": ["Return to the queue", "Operation returned to the queue without effect"],
  "operation.resume": ["Resumption", "Operation resumed by a new executor"],
  "operation.preempt": ["Preemption", "Operation canceled by the holder of its resource"],
  "operation.unknown": ["Outcome report", "Outcome reported as unknown"],
  "operation.no_effect": ["Outcome report", "Attempt had no effect"],
  "operation.resolve": ["Resolution", "Operation resolved"],
  "approval.approve": ["Approval", "Approved"],
  "approval.deny": ["Denial", "Denied"],
  "approval.allow": ["Allowance", "Allowance created"],
  "gateway.read": ["Gateway read", "Read through the gateway"],
  "gateway.deliveries": ["Report of deliveries", "Gateway reported the responses that it delivered"],
  "gateway.observations": ["Report of observations", "Gateway reported the versions that it observed"],
  "gateway.freeze": ["Freeze", "Gateway calls frozen"],
  "gateway.unfreeze": ["Unfreeze", "Gateway calls unfrozen"],
  freeze: ["Freeze", "Agents frozen"],
  unfreeze: ["Unfreeze", "Agents unfrozen"],
  "policies.put": ["Policy change", "Policies replaced"],
  "token.create": ["Token creation", "Token created"],
  "token.revoke": ["Token revocation", "Token revoked"],
  "session.create": ["Session creation", "Session created"],
  "session.end": ["Sign-out", "Signed out"],
  "request.denied": ["Request", "Request denied"],
};

/** The name and the description of every event. */
export const EVENTS = Object.entries({
  ...Object.fromEntries(Object.entries(REQUESTS).map(([event, [, success]]) => [event, success])),
  [RECEIPT]: "Receipt of a write",
  "lease.ended": "Lease ended",
  "lease.left_queue": "Left the wait queue",
  "run.over": "Run ended without a request",
  "operation.changed": "Operation changed",
  "approval.changed": "Approval changed",
}).sort();

/** @type {Record<string, string>} */
const RECEIPT_STAGES = {
  completed: "Target applied the write",
  replayed: "Target replayed the first response",
  rejected: "Target rejected the write",
  accepted: "Target started the write",
  sent: "Target passed the write on",
};

const WRITE_EVENTS = ["operation.create", "operation.start"];
const CLUSTER_ROUTES = [
  "/v1/operations",
  "/v1/operations/{operation}/start",
  "/v1/gateway/begin",
  "/v1/gateway/claim",
  "/v1/gateway/start",
];

/**
 * Returns whether a record is a step of a transparent gateway write. Its route is then the gateway's, not the API's.
 * @param {AuditRecord} record
 */
export const isWriteStep = ({ event, route }) =>
  WRITE_EVENTS.includes(event) && route != null && !CLUSTER_ROUTES.includes(route);

/**
 * Returns whether a step ended its request before anything was sent. The cluster accepts a step in which the
 * gateway gives up.
 * @param {AuditRecord} record
 */
export const wasNotSent = (record) =>
  isWriteStep(record) &&
  (record.stage === "rejected" ||
    (record.reason != null && ["queued", "canceled"].includes(record.to_state ?? "")));

/** @param {AuditRecord} step */
function describeStep(step) {
  const { event, stage, to_state: state } = step;
  if (wasNotSent(step)) return "Write rejected";
  if (step.operation == null) return "Write needs a lookup at the upstream";
  if (state == null) return "Write waits for an identical request";
  if (event === "operation.create") return stage === "replayed" ? "Write retried" : "Write requested";
  if (step.fence != null) return "Write started";
  return state === "queued" ? "Write still waits" : `Write found its operation ${words(state)}`;
}

/** @param {string | null | undefined} state */
const words = (state) => (state ?? "").replaceAll("_", " ");

/**
 * Returns the reason that a lease or a wait ended, in words.
 * @param {string} reason
 */
export const endReason = (reason) => END_REASONS[reason] ?? words(reason);

/**
 * Returns the operation's state after a record, if the record sets it.
 * @param {AuditRecord} record
 */
export function operationState(record) {
  return record.event.startsWith("operation.") && record.stage !== "rejected" ? record.to_state : null;
}

/**
 * Returns the outcome of the write that a receipt or an operation record reports, if any.
 * @param {AuditRecord} record
 * @returns {WriteOutcome | null}
 */
export function writeOutcome(record) {
  const { event, stage, to_state: state } = record;
  if (event === RECEIPT) {
    if (stage === "replayed" || stage === "rejected") return stage;
    if (state === "unknown") return "unknown";
    if (stage !== "completed") return null;
    return record.error || state === "failed" ? "rejected" : "accepted";
  }
  if (!event.startsWith("operation.")) return null;
  if (wasNotSent(record)) return "rejected";
  // A request that waits for an identical one has another step, which shows whether it was a retry.
  if (isWriteStep(record) && state == null) return null;
  if (stage === "replayed") return event === "operation.create" ? "replayed" : null;
  if (stage === "rejected") return WRITE_EVENTS.includes(event) ? "rejected" : null;
  if (state === "succeeded") return "accepted";
  if (state === "failed") return "rejected";
  return state === "unknown" ? "unknown" : null;
}

/**
 * Returns a value that a resent receipt shares with its original, or null if the receipt has nothing to
 * identify its write. It extends the rule of `ringfence audit reconcile` with the target's own identifiers.
 * @param {AuditRecord} receipt
 */
export function writeIdentity(receipt) {
  const { resource, fence, precondition, resulting_etag, key_hash, provider_reference } = receipt;
  const names = [resulting_etag, key_hash, provider_reference];
  if (names.some(Boolean)) return JSON.stringify([resource, fence, precondition, ...names]);
  return receipt.request_id ? JSON.stringify([resource, fence, receipt.request_id]) : null;
}

/** @param {AuditRecord} record */
export const isRenewal = ({ event, stage }) =>
  stage === "accepted" && ["lease.renew", "lease.renew_many", "run.heartbeat"].includes(event);

/**
 * Removes the quotes of an ETag.
 * @param {string} etag
 */
export const version = (etag) => etag.replace(/^"(.*)"$/, "$1");

/**
 * Describes a record in a few words. The result can contain untrusted text.
 * @param {AuditRecord} record
 */
export function describe(record) {
  const { event, stage, to_state: state } = record;
  if (event === RECEIPT) {
    if (state === "unknown") return "Target does not know the outcome";
    if (stage === "completed" && writeOutcome(record) === "rejected") return "Write failed at the target";
    return RECEIPT_STAGES[stage] ?? `Target reported the write as ${stage}`;
  }
  if (isWriteStep(record)) return describeStep(record);
  const name = humanize(event.replace(".", " "));
  const [request, success] = REQUESTS[event] ?? [name, name];
  if (stage === "rejected" || stage === "replayed") return `${request} ${stage}`;
  // The wait that a request causes has a record of its own.
  if (state === "waiting" && event === "lease.acquire") return "Lease requested";
  switch (event) {
    case "lease.ended":
      return `Lease ended: ${endReason(state ?? "")}`;
    case "lease.left_queue":
      return `Left the wait queue: ${endReason(state ?? "")}`;
    case "run.over":
      return `Run ${words(state)}`;
    case "operation.changed":
    case "operation.complete":
      return state === "unknown" ? "Outcome became unknown" : `Operation ${words(state)}`;
    case "operation.resolve":
      return `Operation resolved as ${words(state)}`;
    case "approval.changed":
      return `Approval ${words(state)}`;
    default:
      return success;
  }
}

/**
 * Returns a record's `reason`, in which some events store other facts.
 * @param {string} event
 * @param {string} reason
 */
function describeReason(event, reason) {
  switch (event) {
    case "run.extend":
      return reason.replace(/(\d+) ms/, (_, ms) => formatDuration(Number(ms)));
    case "job.stuck":
    case "job.unapplied":
      return reason.replace(/^\w+/, words);
    case "assignment.take":
      return `worker: ${reason}`;
    default:
      return `${event.startsWith("assignment.") && event !== "assignment.resolve" ? "name" : "reason"}: ${reason}`;
  }
}

/**
 * Lists the facts that complete a record's description. They can contain untrusted text.
 * @param {AuditRecord} record
 */
export function facts(record) {
  const { fence, action, precondition, resulting_etag, provider_reference, reason } = record;
  return [
    action,
    isWriteStep(record) && `${record.method} ${record.route}`,
    fence != null && `fence ${fence}`,
    precondition && `expected version ${version(precondition)}`,
    resulting_etag && `new version ${version(resulting_etag)}`,
    provider_reference && `reference ${provider_reference}`,
    reason && describeReason(record.event, reason),
  ].filter((fact) => typeof fact === "string");
}

/**
 * Merges lists of records, without duplicates and oldest first.
 * @param {AuditRecord[][]} lists
 */
export function mergeRecords(...lists) {
  const bySeq = new Map(lists.flat().map((record) => [record.seq, record]));
  return [...bySeq.values()].sort((a, b) => a.seq - b.seq);
}
