// Reconstructs the leases and writes of one resource from its audit records.

import { RECEIPT, isWriteStep, writeIdentity, writeOutcome } from "../records.js";
import { completeConflicts } from "./conflicts.js";
import { placeReceipts } from "./late-receipts.js";

/** @import { AuditRecord, Holder } from "../types.js" */
/** @import { Evidence, UnseenChange } from "./evidence.js" */

/** The end of a wait for a pool whose lease does not include this member. */
export const OTHER_MEMBER = "other_member";

/**
 * The wait and the hold of one lease. A missing start precedes the loaded records.
 * @typedef {object} Span
 * @property {string} lease
 * @property {string} run
 * @property {number | null} fence Null if the lease was never granted.
 * @property {boolean} waited
 * @property {AuditRecord} [step] The step of the gateway write for which the lease was taken, if it is automatic.
 * @property {AuditRecord} [queued]
 * @property {AuditRecord} [granted]
 * @property {AuditRecord} [ended]
 * @property {string} [reason]
 */

/**
 * One write, read or rejected lease request, or several consecutive ones that are alike.
 * @typedef {object} Mark
 * @property {import("../records.js").WriteOutcome | "conflict" | "overwrite" | "outside" | "read"} kind
 * @property {string} run Empty if the record names no run.
 * @property {import("./late-receipts.js").PlacedRecord} record The last of `records`.
 * @property {AuditRecord[]} records
 * @property {UnseenChange} [replaced] The change that an overwrite replaced.
 * @property {Mark} [change] The mark of the change that a gateway write conflicted with.
 */

/** @typedef {{ spans: Span[], marks: Mark[] }} History */

/**
 * @param {AuditRecord[]} records
 * @returns {Map<string, Span>}
 */
function findSpans(records) {
  /** @type {Map<string, Span>} */
  const spans = new Map();
  /** @type {AuditRecord | undefined} */
  let step;
  for (const record of records) {
    if (isWriteStep(record)) step = record;
    const { lease, run, stage, from_state: from, to_state: to } = record;
    if (!record.event.startsWith("lease.") || !lease || !run || stage === "rejected") continue;
    const span = spans.get(lease) ?? { lease, run, fence: null, waited: false };
    const isReplay = stage === "replayed";
    // A lease that a run requests starts with a record of that request. An automatic one follows its write's step.
    const isStart = !spans.has(lease) && ["lease.queued", "lease.granted"].includes(record.event);
    if (isStart && step?.run === run && step.at === record.at) span.step = step;
    if (to === "waiting") {
      span.waited = true;
      if (!isReplay) span.queued ??= record;
    } else if (to === "held" && record.isElsewhere) {
      spans.set(lease, { ...span, ended: record, reason: OTHER_MEMBER });
      continue;
    } else if (to === "held") {
      // The grant of an automatic lease or of a job's lease has this state even without a wait.
      span.waited ||= from === "waiting" && !span.step && !record.job;
      // A waiter that reconnects can be granted the lease by its retry.
      if (!isReplay || span.waited) span.granted ??= record;
    } else if (from) {
      span.waited ||= from === "waiting";
      span.ended ??= record;
      const isVoluntary = !to || to === "released";
      span.reason ??= isVoluntary ? (from === "held" ? "released" : "canceled") : to;
    } else {
      continue;
    }
    span.fence ??= record.fence ?? null;
    spans.set(lease, span);
  }
  return spans;
}

/**
 * Returns a test for operation records whose outcome a receipt also reports.
 * @param {AuditRecord[]} records
 * @returns {(record: AuditRecord) => boolean}
 */
function coveredByReceipt(records) {
  const commands = new Map();
  const reported = new Set();
  for (const record of records) {
    if (record.event === "operation.create" && record.stage !== "rejected") {
      commands.set(record.operation, record.fingerprint);
    } else if (record.event === RECEIPT) {
      reported.add(`${writeOutcome(record)} ${record.operation ?? `${record.lease} ${record.fingerprint}`}`);
    }
  }
  return (record) => {
    if (record.event === RECEIPT || record.event === "operation.create") return false;
    const names = [record.operation, `${record.lease} ${commands.get(record.operation)}`];
    return names.some((name) => reported.has(`${writeOutcome(record)} ${name}`));
  };
}

/**
 * @param {AuditRecord[]} records
 * @param {Span[]} spans
 * @param {Evidence} evidence
 */
function findMarks(records, spans, evidence) {
  const boundaries = new Set(spans.flatMap((span) => [span.queued, span.granted, span.ended]));
  const isCovered = coveredByReceipt(records);
  const writes = new Set();
  /** @type {Mark[]} */
  const marks = [];
  /** @type {Mark | undefined} */
  let last;
  for (const record of records) {
    if (boundaries.has(record)) last = undefined;
    const isConflict = record.event === "lease.acquire" && record.stage === "rejected";
    const kind = isConflict ? "conflict" : writeOutcome(record);
    if (!kind || isCovered(record)) continue;
    const identity = kind === "accepted" && record.event === RECEIPT ? writeIdentity(record) : null;
    if (identity && writes.has(identity)) continue;
    writes.add(identity);
    const run = record.run ?? "";
    const replaced = kind === "accepted" ? evidence.get(record.operation)?.replaced : undefined;
    const isAlike =
      !replaced &&
      last?.record.error === record.error &&
      last?.record.fence === record.fence &&
      (!isWriteStep(record) || last?.record.reason === record.reason);
    if (last?.kind === kind && last.run === run && isAlike) {
      last.record = record;
      last.records.push(record);
    } else {
      last = { kind: replaced ? "overwrite" : kind, run, record, records: [record], replaced };
      marks.push(last);
    }
  }
  return marks;
}

/**
 * @param {AuditRecord[]} records Oldest first.
 * @param {Holder[]} earlierHolders Current holders, if older records exist that may contain their grants.
 * @param {Evidence} evidence
 * @returns {History}
 */
export function reconstruct(records, earlierHolders, evidence) {
  const byLease = findSpans(records);
  const firstFence = Math.min(...[...byLease.values()].flatMap((span) => (span.granted && span.fence) || []));
  /** @type {Span[]} */
  const earlier = earlierHolders
    .filter(({ lease, fence }) => !byLease.has(lease) && fence < firstFence)
    .map(({ lease, run, fence }) => ({ lease, run, fence, waited: false }));
  const spans = [...earlier, ...byLease.values()];
  const marks = findMarks(placeReceipts(records, byLease), spans, evidence);
  return { spans, marks: completeConflicts(marks, records, evidence) };
}
