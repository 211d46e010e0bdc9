// Grouping of lists.

/**
 * Groups items by key, in order of first appearance.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => unknown} groupOf
 * @returns {T[][]}
 */
export function groupBy(items, groupOf) {
  const groups = new Map();
  for (const item of items) {
    const key = groupOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return [...groups.values()];
}
