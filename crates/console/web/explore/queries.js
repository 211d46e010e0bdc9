// Reads whose cost does not grow with the number of leases.

import { get } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";

/** @import { Holder, Page, Run, ScopeEntry, Waiter } from "./types.js" */

/** @import { Write } from "../gateway/writes.js" */

/** @typedef {{holders: Holder[], waiters: Waiter[], writes: Write[], isPartial: boolean}} Occupancy */

const MAX_SCOPES = 20;

/**
 * Returns the root of a `/**` scope, or null for a single resource.
 * @param {string} scope
 */
export const subtreeRoot = (scope) => (scope.endsWith("/**") ? scope.slice(0, -3) : null);

/**
 * @template {Holder | Waiter} Entry
 * @param {Entry[]} entries
 */
const distinct = (entries) => [
  ...new Map(entries.map((entry) => [entry.lease + entry.scope, entry])).values(),
];

/**
 * Loads the holders, waiters and gateway writes of all scopes that overlap `scope`.
 * @param {string} scope
 * @returns {Promise<Occupancy>}
 */
export async function loadOccupancy(scope) {
  const root = subtreeRoot(scope);
  const covering = await get(`/v1/resources/${encodeURIComponent(root ?? scope)}`);
  /** @type {Page<ScopeEntry>} */
  const within = root
    ? await get("/v1/scopes", { prefix: `${root}/`, contains: "/", limit: MAX_SCOPES })
    : { items: [], next_cursor: null };
  const isCut = within.items.some(
    (item) => item.held > item.holders.length || item.waiting > item.waiters.length,
  );
  return {
    holders: distinct([...covering.holders, ...within.items.flatMap((item) => item.holders)]),
    waiters: distinct([...covering.waiting, ...within.items.flatMap((item) => item.waiters)]),
    writes: covering.writes ?? [],
    isPartial: isCut || Boolean(within.next_cursor),
  };
}

/**
 * Polls a run, whose data is null if it is not retained. `GET /v1/runs/{run}` would also return all its leases.
 * @param {string | null} id
 * @param {number} intervalMs
 * @returns {import("../lib/poll.js").Query<Run | null>}
 */
export const useRun = (id, intervalMs) =>
  usePoll(id, async () => (await get("/v1/runs", { ids: id })).items[0] ?? null, { intervalMs });
