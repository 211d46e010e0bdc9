// Groups the wait queue by the leases that block it.

/** @import { Conflict, QueueEntry } from "./types.js" */

/**
 * @typedef {object} BlockedWaiter
 * @property {QueueEntry} entry
 * @property {Conflict} conflict
 * @property {boolean} isIndirect Whether the waiter is blocked through an earlier waiter.
 */

/**
 * @typedef {object} BlockerGroup
 * @property {Conflict} blocker
 * @property {QueueEntry | undefined} waitsIn The wait of the blocker's own run. A root blocker has none.
 * @property {BlockedWaiter[]} waiters
 */

/**
 * Groups waiters by the leases that block them. Root blockers come first, ordered by their number of waiters.
 * @param {QueueEntry[]} entries Oldest first.
 * @returns {{ groups: BlockerGroup[], unblocked: QueueEntry[] }}
 */
export function groupByBlocker(entries) {
  const waits = new Map(entries.map((entry) => [entry.lease.run, entry]));
  /** @type {Map<string, BlockerGroup>} */
  const groups = new Map();
  /** @type {Map<string, BlockerGroup[]>} */
  const groupsOfWaiter = new Map();
  for (const entry of entries) {
    /** @type {Map<BlockerGroup, BlockedWaiter>} */
    const found = new Map();
    const isWaiting = (/** @type {Conflict} */ conflict) => Number(conflict.state === "waiting");
    for (const conflict of entry.blockers.toSorted((a, b) => isWaiting(a) - isWaiting(b))) {
      const inherited = groupsOfWaiter.get(conflict.lease);
      if (!inherited && !groups.has(conflict.lease)) {
        const waitsIn = conflict.state === "held" ? waits.get(conflict.run) : undefined;
        groups.set(conflict.lease, { blocker: conflict, waitsIn, waiters: [] });
      }
      for (const group of inherited ?? [groups.get(conflict.lease)]) {
        if (group && !found.has(group)) found.set(group, { entry, conflict, isIndirect: Boolean(inherited) });
      }
    }
    for (const [group, waiter] of found) group.waiters.push(waiter);
    if (found.size > 0) groupsOfWaiter.set(entry.lease.id, [...found.keys()]);
  }
  const rank = (/** @type {BlockerGroup} */ group) => Number(Boolean(group.waitsIn));
  return {
    groups: [...groups.values()].sort((a, b) => rank(a) - rank(b) || b.waiters.length - a.waiters.length),
    unblocked: entries.filter((entry) => entry.blockers.length === 0 && !groups.has(entry.lease.id)),
  };
}
