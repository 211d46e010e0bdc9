// Loads the ends of waits for a pool. Only the start of such a wait is recorded under every member.

import { get } from "../../lib/api.js";
import { usePoll } from "../../lib/poll.js";
import { useMemo, useRef } from "../../lib/ui.js";
import { mergeRecords } from "../records.js";

/** @import { AuditRecord, Page, Waiter } from "../types.js" */

const PAGE_SIZE = 200;
const MAX_PAGES = 10;

/**
 * @param {AuditRecord} record
 * @param {string | null} lease
 */
const endsWait = (record, lease) =>
  record.lease === lease &&
  record.event.startsWith("lease.") &&
  record.stage !== "rejected" &&
  (record.from_state === "waiting" || record.to_state === "held");

/**
 * Returns the record of a wait's end, or null if that is too far from its start. It is undefined until the wait ends.
 * @param {AuditRecord} start
 */
async function loadEnd({ run, lease, seq }) {
  for (let pages = 0, after = seq; pages < MAX_PAGES; pages++) {
    /** @type {Page<AuditRecord>} */
    const { items, next_cursor: next } = await get("/v1/audit", { run, after, limit: PAGE_SIZE });
    const end = items.find((record) => endsWait(record, lease));
    if (end || !next) return end;
    after = items[items.length - 1].seq;
  }
  return null;
}

/**
 * Returns a resource's records with the ends of its pools' waits.
 * @param {AuditRecord[]} records
 * @param {Waiter[]} waiters Those that are known to be still waiting.
 */
export function usePoolWaits(records, waiters) {
  const ends = useRef(/** @type {Map<number, AuditRecord | null>} */ (new Map())).current;
  const open = records.filter(
    ({ lease, lease_details: details }) =>
      details?.pool.length &&
      !waiters.some((waiter) => waiter.lease === lease) &&
      !records.some((record) => endsWait(record, lease)),
  );

  async function load() {
    for (const start of open.toReversed().filter(({ seq }) => !ends.has(seq))) {
      const end = await loadEnd(start);
      if (end !== undefined) ends.set(start.seq, end && { ...end, isElsewhere: true });
    }
  }
  const { error } = usePoll(open.map(({ seq }) => seq).join() || null, load);

  const found = open.flatMap(({ seq }) => ends.get(seq) ?? []);
  return {
    records: useMemo(() => mergeRecords(found, records), [records, found.length]),
    hasFailed: Boolean(error) || open.some(({ seq }) => ends.get(seq) === null),
  };
}
