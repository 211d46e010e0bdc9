// Counts how often a command was executed, from audit records.

import { plural } from "../lib/format.js";
import { groupBy } from "../lib/group.js";
import { describeRestore } from "../lib/restore.js";
import {
  RECEIPT,
  isWriteStep,
  mergeRecords,
  operationState,
  writeIdentity,
  writeOutcome,
} from "./records.js";
import { commandsOf, identicalTo, isApplied, isClaim, subjectOf } from "./trails.js";

/** @import { Trail } from "./trails.js" */
/** @import { AuditRecord } from "./types.js" */

/**
 * An identical command under another key.
 * @typedef {object} Twin
 * @property {string | null} operation
 * @property {"succeeded" | "replayed" | "unknown" | "pending" | "not_executed" | "not_since_restore"} outcome
 * @property {AuditRecord} record The record of its execution, or else its first.
 * @property {string | null} run
 */

/**
 * @typedef {object} Verdict
 * @property {"once" | "repeated" | "none" | "unknown"} kind Only `once` is shown as a success.
 * @property {string} headline
 * @property {string} detail
 * @property {string | null} resource
 * @property {string | null} action
 * @property {string[] | null} operations `null` in the summary of a resource.
 * @property {Twin[]} twins
 * @property {AuditRecord[]} evidence
 * @property {string[]} limits What the journal cannot show.
 */

const INCOMPLETE =
  "Not all related records were read. Run “ringfence audit list --resource” to read them all.";
const INCOMPARABLE =
  "Some receipts for this resource have no fingerprint, so their commands cannot be compared.";

/** @param {number | null} restoredAt */
const restoreDoubts = (restoredAt) =>
  restoredAt
    ? [`${describeRestore(restoredAt)} If the command may have been sent before then, check the target.`]
    : [];

/**
 * Counts distinct writes. Receipts that identify no write prove only one for each fence.
 * @param {AuditRecord[]} receipts
 */
function countWrites(receipts) {
  const fences = receipts.filter((receipt) => !writeIdentity(receipt)).map((receipt) => receipt.fence);
  return Math.max(new Set(receipts.map(writeIdentity).filter(Boolean)).size, new Set(fences).size);
}

/**
 * Returns the facts that a trail's records prove.
 * @param {Trail} trail
 */
function assess({ operation, records, hasSteps, backedUpState }) {
  const receipts = records.filter((record) => record.event === RECEIPT);
  const applied = receipts.filter(isApplied);
  const mostWrites = (/** @type {AuditRecord[]} */ some) =>
    Math.max(
      0,
      ...groupBy(some, (each) => (hasSteps ? `${each.resource} ${each.fingerprint}` : "")).map(countWrites),
    );
  const state = backedUpState ?? records.map(operationState).findLast(Boolean);
  const wasReplayed = receipts.some(
    (record) => record.stage === "replayed" && record.to_state === "succeeded",
  );
  const isOnlyReplay = wasReplayed && applied.length === 0;
  const wasExecuted = applied.length > 0 || state === "succeeded" || wasReplayed;
  const lastReceipt = receipts.findLast((record) => record.stage !== "rejected");
  const isOpen = operation
    ? state === "unknown" || state === "running"
    : Boolean(lastReceipt && !["completed", "replayed"].includes(lastReceipt.stage));
  const key = records.find(isClaim)?.key_hash;
  // A receipt that was matched by command may be a late one of an identical operation.
  const certain = applied.filter((record) => !operation || record.operation || record.key_hash);
  return {
    receipts,
    applied,
    state,
    wasExecuted,
    isOnlyReplay,
    confirmed: mostWrites(applied),
    ownWrites: Math.max(mostWrites(certain), Number(state === "succeeded" && !isOnlyReplay)),
    isUnknown: isOpen && !wasExecuted,
    isPending: state === "queued" || state === "awaiting_approval",
    hasUnnamedWrites: !hasSteps && applied.length > mostWrites(applied) && !applied.every(writeIdentity),
    hasOtherKey: Boolean(
      key && applied.some((each) => !each.operation && each.key_hash && each.key_hash !== key),
    ),
  };
}

/**
 * Counts the executions of all trails together, so that the count does not depend on which of two identical
 * operations a receipt was matched to.
 * @param {Trail[]} trails
 */
function countExecutions(trails) {
  const results = trails.map(assess);
  return Math.max(
    results.reduce((sum, result) => sum + result.ownWrites, 0),
    countWrites(results.flatMap((result, at) => (trails[at].hasSteps ? [] : result.applied))),
    // A target replays only a write that it has executed, even if the first receipt is missing.
    ...results.map((result) => Math.max(result.confirmed, Number(result.wasExecuted))),
  );
}

/** @param {Trail} trail */
function limitsOf(trail) {
  const { operation, records, hasSteps } = trail;
  const { receipts, applied, state, confirmed, isUnknown, hasUnnamedWrites, hasOtherKey } = assess(trail);
  const identities = applied.map(writeIdentity).filter(Boolean);
  const starts = records.filter(
    (record) => isWriteStep(record) && record.stage === "accepted" && record.fence,
  );
  return [
    trail.backedUpState &&
      "The operation had finished before the backup from which the cluster was restored. Its receipts, and identical commands from before the restore, are not in this journal.",
    receipts.length === 0 &&
      !trail.backedUpState &&
      (state === "succeeded"
        ? "The target sent no receipt. The outcome was reported to the cluster, and a second write at the target would not appear here."
        : "The target sent no receipt, so the journal cannot show what the target did."),
    confirmed > 0 &&
      state &&
      state !== "succeeded" &&
      !hasSteps &&
      `The target applied the write, but the cluster records the operation as ${state}.`,
    new Set(identities).size < identities.length && "A receipt was recorded more than once, and counts once.",
    hasUnnamedWrites &&
      "Some receipts name no version, key or reference. They may describe one write or several.",
    hasOtherKey && "A receipt has the operation's command but another key. It may describe a separate write.",
    operation &&
      confirmed > 1 &&
      applied.some((record) => !record.operation && !record.key_hash) &&
      "Receipts without an operation ID were matched by command, so they may belong to another key.",
    starts.length > 1 &&
      `The gateway started ${starts.length} attempts. The upstream may have applied one whose outcome was unknown.`,
    hasSteps &&
      "The operation has steps, and the count is that of its most executed step. Run “ringfence audit reconcile” to check every step.",
    isUnknown && "A write was started and has no recorded outcome. Check the target before a retry.",
  ].filter((limit) => typeof limit === "string");
}

/**
 * @param {Trail} trail
 * @returns {Twin}
 */
function twinOf(trail) {
  const { wasExecuted, isOnlyReplay, isUnknown, isPending } = assess(trail);
  const { operation, records } = trail;
  const record = records.findLast((each) => writeOutcome(each) === "accepted") ?? records[0];
  const run = records.find((each) => each.run)?.run ?? null;
  if (wasExecuted) return { operation, record, run, outcome: isOnlyReplay ? "replayed" : "succeeded" };
  return { operation, record, run, outcome: isUnknown ? "unknown" : isPending ? "pending" : "not_executed" };
}

/**
 * Returns whether a write with the same action, which cannot be compared with `own`, may repeat it.
 * @param {Trail[]} own
 * @param {Trail[]} all
 */
function hasIncomparableWrites(own, all) {
  const subject = subjectOf(own[0]);
  const isComparable = (/** @type {Trail} */ trail) => commandsOf(trail).length > 0;
  const others = all.filter((trail) => {
    const { resource, action } = subjectOf(trail) ?? {};
    const isSameAction = resource === subject?.resource && (!action || action === subject?.action);
    return isSameAction && !own.includes(trail) && !(isComparable(trail) && own.every(isComparable));
  });
  // An operation without a receipt accounts for one such write.
  const lacksReceipt = own.some((trail) => trail.operation && !trail.records.some(isApplied));
  return countExecutions(others) > Number(lacksReceipt);
}

/**
 * @param {{executions: number, total: number, isExact: boolean, isOwnUnknown: boolean, isPending: boolean,
 *   isByCommand: boolean, hasGaps: boolean}} counts `total` includes identical commands under other keys.
 * @returns {[Verdict["kind"], string]}
 */
function conclude({ executions, total, isExact, isOwnUnknown, isPending, isByCommand, hasGaps }) {
  const times = `${isExact ? "" : "at least "}${total} times`;
  if (total > 1) return ["repeated", isByCommand ? `Same command executed ${times}` : `Executed ${times}`];
  if (executions === 1) return isExact ? ["once", "Executed once"] : ["unknown", "Executed at least once"];
  const own = isOwnUnknown || hasGaps ? "Outcome unknown" : isPending ? "Not executed yet" : "Not executed";
  if (total === 1) return ["unknown", `${own}, but an identical command succeeded`];
  return isExact ? ["none", own] : ["unknown", "Outcome unknown"];
}

/**
 * @param {Trail[]} own
 * @param {Trail[]} identical Trails with the same command under other keys.
 * @param {string[]} doubts Reasons that further executions may be missing.
 * @param {boolean} [isRestored]
 * @returns {Verdict}
 */
function verdictOn(own, identical, doubts, isRestored = false) {
  const results = own.map(assess);
  const twins = identical.map(twinOf);
  const hasUnknownTwin = twins.some((twin) => twin.outcome === "unknown");
  const isOwnUnknown = results.some((result) => result.isUnknown);
  const isAmbiguous = [...results, ...identical.map(assess)].some(
    (result) => result.hasUnnamedWrites || result.hasOtherKey,
  );
  const total = countExecutions([...own, ...identical]);
  const isByCommand = twins.some((twin) => twin.outcome === "succeeded");
  const [kind, headline] = conclude({
    executions: countExecutions(own),
    total,
    isExact: doubts.length === 0 && !isOwnUnknown && !hasUnknownTwin && !isAmbiguous,
    isOwnUnknown,
    isPending: results.some((result) => result.isPending),
    isByCommand,
    hasGaps: doubts.length > 0,
  });
  const evidence = mergeRecords(...own.map((trail) => trail.records)).filter(writeOutcome);
  const [replays, rejections] = ["replayed", "rejected"].map(
    (stage) => evidence.filter((record) => record.stage === stage).length,
  );
  const retries = `${plural(replays, "replay")} and ${plural(rejections, "rejection")}${replays + rejections > 0 ? ", with no further effect" : ""}`;
  const subject = own.map(subjectOf).find(Boolean);
  const limits = [...own.flatMap(limitsOf), ...doubts];
  if (hasUnknownTwin)
    limits.push("An identical command has no recorded outcome, and may have been executed too.");
  return {
    kind,
    headline,
    detail:
      isByCommand && total > 1
        ? `It also succeeded under another key. Check whether that was intended. This one had ${retries}.`
        : retries,
    resource: subject?.resource ?? null,
    action: subject?.action ?? null,
    operations: own.flatMap((trail) => trail.operation ?? []),
    twins: twins.map((twin) =>
      isRestored && ["pending", "not_executed"].includes(twin.outcome)
        ? { ...twin, outcome: "not_since_restore" }
        : twin,
    ),
    evidence,
    limits: [...new Set(limits)],
  };
}

/**
 * Returns one verdict per resource and action, so that an order's charge and its refund are not added up.
 * @param {Trail[]} own The trails that were searched for.
 * @param {Trail[]} all All trails on their resources.
 * @param {boolean} isComplete Whether all relevant records were read.
 * @param {number | null} restoredAt
 */
export function verdicts(own, all, isComplete, restoredAt) {
  return groupBy(own, (trail) => `${subjectOf(trail)?.resource} ${subjectOf(trail)?.action}`).map((group) => {
    const doubts = [
      ...(isComplete ? [] : [INCOMPLETE]),
      ...(hasIncomparableWrites(group, all) ? [INCOMPARABLE] : []),
      ...(group.every((trail) => trail.backedUpState) ? [] : restoreDoubts(restoredAt)),
    ];
    return verdictOn(group, identicalTo(group, all), doubts, Boolean(restoredAt));
  });
}

/**
 * Groups trails by command. A trail without a fingerprint is a command of its own if it has an operation or a key.
 * @param {Trail[]} trails
 */
function groupByCommand(trails) {
  const pairs = trails.flatMap((trail, at) => {
    const commands = commandsOf(trail);
    const isNamed = trail.operation || trail.records[0].key_hash;
    return (commands.length === 0 && isNamed ? [String(at)] : commands).map((command) => ({
      command,
      trail,
      at,
    }));
  });
  const groups = groupBy(pairs, (pair) => pair.command);
  // Each step of an operation yields the same group.
  return groupBy(groups, (group) => group.map((pair) => pair.at).join()).map(([group]) =>
    group.map((pair) => pair.trail),
  );
}

/**
 * Returns the verdicts on a resource's repeated commands and then on its uncertain ones, each newest first. If
 * there are none, it returns one summary.
 * @param {string} resource
 * @param {Trail[]} trails
 * @param {boolean} isComplete
 * @param {number | null} restoredAt
 * @returns {Verdict[]}
 */
export function resourceVerdicts(resource, trails, isComplete, restoredAt) {
  const all = groupByCommand(trails).map((group) => verdictOn(group, [], []));
  const newest = (/** @type {Verdict} */ verdict) => verdict.evidence.at(-1)?.seq ?? Number.MAX_SAFE_INTEGER;
  all.sort((a, b) => newest(b) - newest(a));
  const doubts = [...(isComplete ? [] : [INCOMPLETE]), ...restoreDoubts(restoredAt)];
  const notable = ["repeated", "unknown"].flatMap((kind) => all.filter((verdict) => verdict.kind === kind));
  if (notable.length > 0) {
    return notable.map((verdict) => ({
      ...verdict,
      headline:
        verdict.kind === "repeated"
          ? verdict.headline.replace("Executed", "Same command executed")
          : verdict.headline,
      limits: [...verdict.limits, ...doubts],
    }));
  }
  const executed = trails.filter((trail) => assess(trail).wasExecuted);
  const applied = executed.flatMap((trail) => trail.records.filter(isApplied));
  const writes = Math.max(countExecutions(executed), applied.length);
  if (writes > 1 && executed.some((trail) => commandsOf(trail).length === 0)) doubts.push(INCOMPARABLE);
  /** @type {[Verdict["kind"], string, string]} */
  const [kind, headline, detail] =
    doubts.length > 0
      ? [
          "unknown",
          "A repeat cannot be ruled out",
          "No command was executed twice in the records that could be compared.",
        ]
      : executed.length > 0
        ? [
            "once",
            "No command executed twice",
            `The journal has ${plural(countExecutions(executed), "successful write")} to this resource.`,
          ]
        : [
            "none",
            "No successful write recorded",
            "The search is exact, and does not include the resources below this one.",
          ];
  return [
    {
      kind,
      headline,
      detail,
      resource,
      action: null,
      operations: null,
      twins: [],
      evidence: [],
      limits: doubts,
    },
  ];
}
