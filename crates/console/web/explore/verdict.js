// Counts how often a write was executed, from audit records.

import {
  RECEIPT,
  isWriteStep,
  mergeRecords,
  operationState,
  writeIdentity,
  writeOutcome,
} from "./records.js";

/** @import { AuditRecord } from "./types.js" */

/**
 * The records of one operation, or of keyed writes for which no operation was claimed.
 * @typedef {object} Trail
 * @property {string | null} operation
 * @property {AuditRecord[]} records Oldest first.
 * @property {boolean} hasSteps
 * @property {string[]} similar Later operations with the same command.
 */

/**
 * @typedef {object} Verdict
 * @property {"once" | "repeated" | "none" | "unknown"} kind
 * @property {string} headline
 * @property {string | null} resource
 * @property {string | null} action
 * @property {number} executions
 * @property {number} replays
 * @property {number} rejections
 * @property {string[]} operations
 * @property {string[]} similar
 * @property {AuditRecord[]} evidence
 * @property {string[]} limits What the journal cannot show.
 */

/** @param {AuditRecord} record */
export const isClaim = (record) => record.event === "operation.create" && record.stage !== "rejected";

/**
 * Finds an operation's receipts that do not name it. As in `ringfence audit reconcile`, such a receipt belongs
 * to the latest operation with the same fingerprint and lease, or else with the same fingerprint.
 * @param {AuditRecord} claim
 * @param {AuditRecord[]} records Records of the operation and of its resource, oldest first.
 */
export function matchByCommand(claim, records) {
  const operations = new Set([claim.operation]);
  const byLease = new Map();
  let latest = claim.operation;
  const receipts = [];
  for (const record of records) {
    const hasSameKey = Boolean(record.key_hash) && record.key_hash === claim.key_hash;
    const isSameCommand =
      record.resource === claim.resource && (hasSameKey || record.fingerprint === claim.fingerprint);
    if (record.event === RECEIPT) {
      const owner = byLease.get(record.lease) ?? latest;
      if (!record.operation && isSameCommand && owner === claim.operation) receipts.push(record);
      continue;
    }
    if (isClaim(record) && isSameCommand && !operations.has(record.operation)) {
      latest = record.operation;
      operations.add(latest);
    }
    if (record.lease && operations.has(record.operation)) byLease.set(record.lease, record.operation);
  }
  const similar = [...operations].flatMap((id) => (id && id !== claim.operation ? [id] : []));
  return { receipts, similar };
}

/**
 * Counts distinct writes. Receipts that identify no write prove one, but never a second.
 * @param {AuditRecord[]} receipts
 */
function countWrites(receipts) {
  return Math.max(new Set(receipts.map(writeIdentity).filter(Boolean)).size, Math.min(receipts.length, 1));
}

/**
 * Groups items by key, in order of first appearance.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string} keyOf
 * @returns {T[][]}
 */
export function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return [...groups.values()];
}

/** @param {Trail} trail */
function assess({ operation, records, hasSteps }) {
  const receipts = records.filter((record) => record.event === RECEIPT);
  const applied = receipts.filter((record) => writeOutcome(record) === "accepted");
  const steps = groupBy(applied, (record) => (hasSteps ? `${record.resource} ${record.fingerprint}` : ""));
  const confirmed = Math.max(0, ...steps.map(countWrites));
  const state = records.map(operationState).findLast(Boolean);
  // A target replays only a write that it has executed, even if the first receipt is missing.
  const wasReplayed = receipts.some(
    (record) => record.stage === "replayed" && record.to_state === "succeeded",
  );
  const executions = Math.max(confirmed, Number(state === "succeeded" || wasReplayed));
  const lastReceipt = receipts.findLast((record) => record.stage !== "rejected");
  const isOpen = operation
    ? state === "unknown" || state === "running"
    : Boolean(lastReceipt && !["completed", "replayed"].includes(lastReceipt.stage));

  const limits = [];
  if (receipts.length === 0) {
    limits.push(
      state === "succeeded"
        ? "The target sent no receipt. The outcome was reported to the cluster, and a second write at the target would not appear here."
        : "The target sent no receipt, so the journal cannot show what the target did.",
    );
  }
  if (confirmed > 0 && state && state !== "succeeded" && !hasSteps) {
    limits.push(`The target applied the write, but the cluster records the operation as ${state}.`);
  }
  const identities = applied.map(writeIdentity).filter(Boolean);
  if (new Set(identities).size < identities.length) {
    limits.push("A receipt was recorded more than once, and counts once.");
  }
  if (applied.length > 1 && identities.length < applied.length && !hasSteps) {
    limits.push("Some receipts name no version, key or reference. They may describe one write or several.");
  }
  if (operation && confirmed > 1 && applied.some((record) => !record.operation && !record.key_hash)) {
    limits.push(
      "Receipts without an operation ID were matched by command. An intended repeat looks the same.",
    );
  }
  const starts = records.filter(
    (record) => isWriteStep(record) && record.stage === "accepted" && record.fence,
  );
  if (starts.length > 1) {
    limits.push(
      `The gateway started ${starts.length} attempts. The upstream may have applied one whose outcome was unknown.`,
    );
  }
  if (hasSteps) {
    limits.push(
      "The operation has steps, and the count is that of its most executed step. Run “ringfence audit reconcile” to check every step.",
    );
  }
  const isPending = state === "queued" || state === "awaiting_approval";
  return { executions, isUnknown: isOpen && executions === 0, isPending, limits };
}

/**
 * @param {number} executions
 * @param {{ isUnknown: boolean, isPending: boolean, isComplete: boolean }} status
 * @returns {[Verdict["kind"], string]}
 */
function conclude(executions, { isUnknown, isPending, isComplete }) {
  const isExact = isComplete && !isUnknown;
  if (executions > 1) return ["repeated", `Executed ${isExact ? "" : "at least "}${executions} times`];
  if (executions === 1) return isExact ? ["once", "Executed once"] : ["unknown", "Executed at least once"];
  if (!isExact) return ["unknown", "Outcome unknown"];
  return ["none", isPending ? "Not executed yet" : "Not executed"];
}

/** @param {Trail} trail */
const subjectOf = ({ records }) => records.find(isClaim) ?? records.find((record) => record.resource);

/**
 * Returns one verdict per resource and action, so that an order's charge and its refund are not added up.
 * @param {Trail[]} trails
 * @param {boolean} isComplete Whether all relevant records were read.
 * @returns {Verdict[]}
 */
export function verdicts(trails, isComplete) {
  const groups = groupBy(trails, (trail) => `${subjectOf(trail)?.resource} ${subjectOf(trail)?.action}`);
  return groups.map((group) => {
    const results = group.map(assess);
    const executions = results.reduce((sum, result) => sum + result.executions, 0);
    const isUnknown = results.some((result) => result.isUnknown);
    const isPending = results.some((result) => result.isPending);
    const [kind, headline] = conclude(executions, { isUnknown, isPending, isComplete });
    const evidence = mergeRecords(...group.map((trail) => trail.records)).filter(writeOutcome);
    const operations = group.flatMap((trail) => trail.operation ?? []);
    const limits = new Set(results.flatMap((result) => result.limits));
    if (isUnknown)
      limits.add("A write was started and has no recorded outcome. Check the target before a retry.");
    if (!isComplete)
      limits.add("Not all related records were read. Run “ringfence audit explain” to read them all.");
    const subject = group.map(subjectOf).find(Boolean);
    return {
      kind,
      headline,
      resource: subject?.resource ?? null,
      action: subject?.action ?? null,
      executions,
      replays: evidence.filter((record) => record.stage === "replayed").length,
      rejections: evidence.filter((record) => record.stage === "rejected").length,
      operations,
      similar: [...new Set(group.flatMap((trail) => trail.similar))].filter((id) => !operations.includes(id)),
      evidence,
      limits: [...limits],
    };
  });
}
