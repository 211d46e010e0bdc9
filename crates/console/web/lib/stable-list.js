// A live list in which no item moves under the pointer.

import { useRef, useState } from "./ui.js";

/**
 * Returns every item that has appeared in `items`, in order of appearance. One that has left keeps its
 * position and last value, with `gone` set, until `clear` is called or `key` changes.
 * @template {{id: string}} T
 * @param {T[] | undefined} items
 * @param {unknown} key
 */
export function useStableList(items, key) {
  const seen = useRef({ key, items: /** @type {Map<string, T>} */ (new Map()) });
  const [, setCleared] = useState(0);
  if (seen.current.key !== key) seen.current = { key, items: new Map() };
  for (const item of items ?? []) seen.current.items.set(item.id, item);
  const present = new Set(items?.map((item) => item.id));
  return {
    entries: [...seen.current.items.values()].map((item) => ({ item, gone: !present.has(item.id) })),
    clear() {
      seen.current.items.clear();
      setCleared((count) => count + 1);
    },
  };
}
