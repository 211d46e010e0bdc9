// Completes each conflict of a gateway write with the change that the run had not seen, and with its read.

import { isWriteStep, mergeRecords } from "../records.js";
import { isClaim } from "../trails.js";

/** @import { AuditRecord } from "../types.js" */
/** @import { Mark } from "./history.js" */

/** The lane of writers that do not use the gateway. */
export const OUTSIDE = "outside";

/** @param {AuditRecord} record */
export const isStale = (record) => isWriteStep(record) && record.error === "stale_version";

/** @param {AuditRecord} record */
export const isRead = ({ event, stage }) => event === "gateway.read" && stage !== "rejected";

/** @type {(kind: Mark["kind"], run: string, record: Mark["record"]) => Mark} */
const markOf = (kind, run, record) => ({ kind, run, record, records: [record] });

/**
 * An outside change has no record, so it is placed just before the request that revealed it.
 * @param {Mark} conflict
 * @param {AuditRecord[]} records
 */
function outsideChange({ records: [first] }, records) {
  const claim =
    records.findLast(
      (each) => isClaim(each) && each.operation === first.operation && each.seq <= first.seq,
    ) ?? first;
  const place = { seq: claim.seq - 0.5, hash: `${OUTSIDE}-${first.hash}`, isMoved: true };
  return markOf("outside", OUTSIDE, { ...claim, ...place, error: null, lease: null, approval: null });
}

/**
 * @param {Mark} conflict
 * @param {Mark[]} marks
 * @param {AuditRecord[]} records
 */
function findChange(conflict, marks, records) {
  const { record, replaced } = conflict;
  if (replaced ? replaced.origin === "outside" : record.from_state === "changed_outside") {
    return outsideChange(conflict, records);
  }
  // The reason of a rejection quotes the ID of the operation that made the change.
  const quoted = replaced ? replaced.operation : record.reason;
  return marks.find(
    ({ run, record: { operation } }) => run !== conflict.run && operation && quoted?.includes(operation),
  );
}

/**
 * Returns the run's last read before the change. A read of the object itself is preferred to a HEAD or a listing.
 * @param {Mark} conflict
 * @param {AuditRecord[]} reads Oldest first.
 */
function findRead({ run, change, records: [first] }, reads) {
  const earlier = reads.filter((read) => read.run === run && read.seq < (change?.record ?? first).seq);
  return (
    earlier.findLast((read) => read.resource === first.resource && read.method !== "HEAD") ?? earlier.at(-1)
  );
}

/**
 * Sets the `change` of each conflict, and returns the marks with those of reads and outside changes.
 * @param {Mark[]} marks
 * @param {AuditRecord[]} records
 * @param {import("./evidence.js").Evidence} evidence
 */
export function completeConflicts(marks, records, evidence) {
  const reads = mergeRecords(records.filter(isRead), ...[...evidence.values()].map((each) => each.reads));
  /** @type {Map<string, Mark>} */
  const added = new Map();
  for (const conflict of marks.filter(({ record, replaced }) => replaced || isStale(record))) {
    conflict.change = findChange(conflict, marks, records);
    const read = findRead(conflict, reads);
    if (read) added.set(read.hash, markOf("read", conflict.run, read));
    if (conflict.change?.kind !== "outside") continue;
    // Retries after the same read meet the same change.
    const key = `${OUTSIDE} ${(conflict.replaced || !read ? conflict.record : read).hash}`;
    conflict.change = added.get(key) ?? conflict.change;
    added.set(key, conflict.change);
  }
  return [...marks, ...added.values()];
}
