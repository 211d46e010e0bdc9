// The cluster's last restore, which lost everything that happened after its backup.

import { get } from "./api.js";
import { formatTime } from "./format.js";
import { usePoll } from "./poll.js";

const ULID_DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/** A new cluster draws its ID and its incarnation within this time. A restore draws only an incarnation. */
const FOUNDING_MS = 100;

/** @param {string} id */
const timeOf = (id) =>
  [...id.slice(-26, -16).toUpperCase()].reduce((ms, digit) => ms * 32 + ULID_DIGITS.indexOf(digit), 0);

/** Returns the time of the last restore in Unix milliseconds, or null if there was none. */
export async function readRestoredAt() {
  const { cluster, incarnation } = await get("/v1/cluster");
  return Math.abs(timeOf(incarnation) - timeOf(cluster)) > FOUNDING_MS ? timeOf(incarnation) : null;
}

/**
 * Returns the time of the last restore if it came after `time`, and otherwise null.
 * @param {string} time
 */
export function useRestoreAfter(time) {
  const { data } = usePoll("restore", readRestoredAt, { intervalMs: Infinity });
  return data && Date.parse(time) < data ? data : null;
}

/** @param {number} restoredAt */
export const describeRestore = (restoredAt) =>
  `The cluster was restored at ${formatTime(restoredAt)}, and has no record of writes between its backup and that time.`;
