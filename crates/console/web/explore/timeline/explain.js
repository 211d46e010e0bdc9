// One-sentence explanations of a timeline's bars and marks. They contain untrusted text.

import { RECEIPT, describe, endReason, facts, version, wasNotSent } from "../records.js";
import { describeParts, describeWritten } from "../written.js";
import { OTHER_MEMBER } from "./history.js";

/** @import { AuditRecord } from "../types.js" */
/** @import { History, Mark, Span } from "./history.js" */

/** @typedef {(run: string) => string} NameOf */

/**
 * @typedef {object} Explanation
 * @property {string} text
 * @property {{ run: string, record: AuditRecord, span?: Span }} [cause] The earlier write or grant that led to
 *   a rejection, or that was overwritten.
 */

const LATE = "The receipt arrived later, so the journal does not show whether the lease was still held.";

/** @type {Record<string, string>} */
const ERRORS = {
  already_held: "the run already held an overlapping lease",
  approval_required: "the write needed an approval",
  deadlock: "waiting would have caused a deadlock",
  fingerprint_conflict: "its idempotency key was already used for a different request",
  grant_expired: "its grant had expired",
  lease_ended: "its lease had ended",
  operation_in_progress: "another operation was in progress",
  out_of_scope: "its lease did not cover the resource",
  outcome_unknown: "an earlier write had an unknown outcome",
};

/**
 * @param {Span} span
 * @param {number} seq
 */
const wasGranted = (span, seq) => span.fence !== null && (span.granted?.seq ?? 0) < seq;

/**
 * @param {Span} span
 * @param {number} seq
 */
const wasHeld = (span, seq) => wasGranted(span, seq) && (span.ended?.seq ?? Infinity) > seq;

/** @param {Span} span */
const grantOf = (span) => span.granted && { run: span.run, record: span.granted, span };

/**
 * @param {AuditRecord} record
 * @param {History} history
 * @param {NameOf} nameOf
 * @returns {Explanation}
 */
function staleFence({ seq, fence, lease }, { spans, marks }, nameOf) {
  if (fence == null) return { text: "its fence is stale" };
  const own = spans.find((span) => span.lease === lease && span.ended && span.ended.seq < seq);
  const stale = `fence ${fence} is stale${own?.reason ? ` (lease ended: ${endReason(own.reason)})` : ""}`;
  const newer = spans.filter((span) => wasGranted(span, seq) && (span.fence ?? 0) > fence);
  // The receipt may be late, so a recent lease counts only if the target reported it first.
  const seen = marks.filter(({ record }) => record.event === RECEIPT && record.seq < seq);
  const successor =
    newer.findLast((span) => seen.some(({ record }) => record.lease === span.lease)) ?? newer[0];
  if (!successor) return { text: `${stale}; the loaded records show no newer lease on this resource` };
  const verb = wasHeld(successor, seq) ? "held" : "had been granted";
  return {
    text: `${stale}; ${nameOf(successor.run)} ${verb} fence ${successor.fence}`,
    cause: grantOf(successor),
  };
}

/**
 * @param {import("../types.js").ResourceChanges} conflict
 * @param {NameOf} nameOf
 */
function describeConflict({ resource, edits = [] }, nameOf) {
  const described = edits.map((edit) => {
    const author = edit.run ? nameOf(edit.run) : (edit.actor ?? "an unknown writer");
    return `${author} had changed ${describeParts(edit) || "unknown columns"} of ${resource}`;
  });
  return described.join("; ") || `${resource} had changed`;
}

/**
 * @param {AuditRecord} record
 * @param {History} history
 * @param {NameOf} nameOf
 * @returns {Explanation}
 */
function staleVersion({ seq, precondition, conflicts = [] }, { marks }, nameOf) {
  if (conflicts.length > 0) {
    const rival = conflicts[0].edits?.[0]?.run;
    const cause = marks.findLast(
      ({ kind, run, record }) => kind === "accepted" && run === rival && record.seq < seq,
    );
    return { text: conflicts.map((conflict) => describeConflict(conflict, nameOf)).join("; "), cause };
  }

  // Only a guard with protected tables reports the changes.
  if (!precondition) return { text: "the version that it expected is stale" };
  const stale = `version ${version(precondition)} is stale`;
  for (const mark of marks.filter(({ kind, record }) => kind === "accepted" && record.seq < seq).reverse()) {
    const write = mark.records.find((record) => record.precondition === precondition);
    if (!write?.resulting_etag) continue;
    const text = `${stale}; ${nameOf(mark.run)} had replaced it with version ${version(write.resulting_etag)}`;
    return { text, cause: mark };
  }
  return { text: `${stale}; the loaded records do not show the write that replaced it` };
}

/**
 * @param {AuditRecord} record
 * @param {History} history
 * @param {NameOf} nameOf
 * @returns {Explanation}
 */
function leaseConflict({ seq, run, resources }, { spans }, nameOf) {
  const holder = spans.findLast((span) => span.run !== run && wasHeld(span, seq));
  if (!holder) return { text: "it conflicted with another lease or waiter" };
  const text = `it conflicted with another lease while ${nameOf(holder.run)} held fence ${holder.fence}`;
  // With several scopes, the conflict may have been on another one.
  return { text, cause: resources?.length ? undefined : grantOf(holder) };
}

/** @type {Record<string, typeof staleFence>} */
const CAUSES = { stale_fence: staleFence, stale_version: staleVersion, write_set_conflict: leaseConflict };

/**
 * @param {import("./evidence.js").UnseenChange} change
 * @param {NameOf} nameOf
 */
function overwrite({ resource, origin, run, fields }, nameOf) {
  const verb = origin === "run" || origin === "outside" ? "Overwrote" : "May have overwritten";
  const author = run ? ` by ${nameOf(run)}` : origin === "outside" ? " from outside ringfence" : "";
  // A name in parentheses stands for the whole object.
  const names = fields.filter((field) => !field.startsWith("("));
  const parts = names.length > 0 ? ` (fields: ${names.join(", ")})` : "";
  return `${verb} a change of ${resource}${author} that this run had not seen${parts}. The upstream is set to warn only.`;
}

/**
 * @param {Mark} mark
 * @param {History} history
 * @param {NameOf} nameOf
 * @returns {Explanation}
 */
export function explainMark({ kind, record, records, replaced, change }, history, nameOf) {
  if (kind === "outside")
    return { text: "Changed outside ringfence, at some time before the gateway noticed it here." };
  if (kind === "read")
    return { text: `Read ${record.resource} before the conflict (${record.method} ${record.route}).` };
  if (replaced) return { text: overwrite(replaced, nameOf), cause: change };
  const times = records.length > 1 ? ` ${records.length} times` : "";
  const { error } = record;
  if (wasNotSent(record)) {
    return {
      text: `Write rejected${times} (${record.method} ${record.route}): ${record.reason}.`,
      cause: change,
    };
  }
  if (error && (kind === "rejected" || kind === "conflict")) {
    const { text, cause } = Object.hasOwn(CAUSES, error)
      ? CAUSES[error](record, history, nameOf)
      : { text: Object.hasOwn(ERRORS, error) ? ERRORS[error] : `the error was ${error}`, cause: undefined };
    const subject = kind === "conflict" ? "Lease request" : record.event === RECEIPT ? "Write" : "Operation";
    return { text: `${subject} rejected${times}: ${text}.`, cause };
  }
  const written = (record.changes ?? []).map((change) => describeWritten({ ...change, version: null }));
  const details = [...facts(record), ...written].join(", ");
  const summary =
    records.length > 1 && kind === "accepted"
      ? `${records.length} writes accepted`
      : describe(record) + times;
  const text = details ? `${summary} (${times && "last: "}${details}).` : `${summary}.`;
  return { text: record.isMoved ? `${text} ${LATE}` : text };
}

/** @param {Span} span */
export function explainSpan({ fence, waited, step, granted, ended, reason }) {
  const end = endReason(reason ?? "");
  const origin = step ? `Automatic lease for ${step.method} ${step.route}. ` : "";
  if (reason === OTHER_MEMBER)
    return `Waited for a pool, and got ${(ended?.resources?.length ? ended.resources : [ended?.resource]).join(", ")}.`;
  if (fence === null)
    return origin + (ended ? `Waited and left the queue: ${end}.` : "Waiting in the queue.");
  const how = granted?.event === "lease.break_glass" ? " by break-glass" : waited ? " after waiting" : "";
  const why = ended?.reason ? ` (${ended.reason})` : "";
  return origin + (ended ? `Held fence ${fence}${how}; ended: ${end}${why}.` : `Holds fence ${fence}${how}.`);
}
