// Targets deliver receipts in order but late, and a receipt has no time of its own.

import { RECEIPT } from "../records.js";

/** @import { AuditRecord } from "../types.js" */
/** @import { Span } from "./history.js" */

/**
 * A record at its place in the picture. A moved receipt has a fractional `seq`, and `at` is its arrival.
 * @typedef {AuditRecord & {isMoved?: boolean}} PlacedRecord
 */

const STEP = 2 ** -14;

/**
 * Returns whether a write passed the target's checks of its lease.
 * @param {AuditRecord} receipt
 */
const passedFence = ({ stage, error }) => stage !== "rejected" || error === "stale_version";

/**
 * Moves a late receipt back into its lease, unless that would contradict an earlier receipt. Receipts keep
 * their order.
 * @param {AuditRecord[]} records Oldest first.
 * @param {Map<string, Span>} spans By lease.
 * @returns {PlacedRecord[]}
 */
export function placeReceipts(records, spans) {
  const receipts = records.filter((record) => record.event === RECEIPT);
  const overrides = records.filter((record) => record.event === "lease.break_glass");
  let floor = 0;
  const ceilings = receipts.map((receipt) => {
    const { granted, ended } = spans.get(receipt.lease ?? "") ?? {};
    floor = Math.max(floor, granted?.seq ?? 0);
    if (!ended || ended.seq > receipt.seq) return Infinity;
    if (!passedFence(receipt)) floor = Math.max(floor, ended.seq);
    // The record of a break-glass precedes those of the leases that it ends.
    const end = Math.min(ended.seq, overrides.find(({ at }) => at === ended.at)?.seq ?? Infinity);
    return end > floor ? end : Infinity;
  });

  /** @type {Map<AuditRecord, PlacedRecord>} */
  const moved = new Map();
  let next = Infinity;
  for (const [index, receipt] of [...receipts.entries()].reverse()) {
    next = Math.min(receipt.seq, Math.min(next, ceilings[index]) - STEP);
    if (next < receipt.seq) moved.set(receipt, { ...receipt, seq: next, isMoved: true });
  }
  return records.map((record) => moved.get(record) ?? record).sort((a, b) => a.seq - b.seq);
}
