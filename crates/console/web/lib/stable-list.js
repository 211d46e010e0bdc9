// A live list in which no item moves under the pointer.

import { useRef, useState } from "./ui.js";

const MAX_GONE = 20;

/**
 * Returns every item that has appeared in `items`, in order of appearance. One that has left keeps its
 * position and last value, with `gone` set, until `clear` is called or `key` changes. Such items are also
 * dropped when nothing can move in view: in a hidden tab, or when many have left and none remains.
 * @template {{id: string}} T
 * @param {T[] | undefined} items
 * @param {unknown} key
 */
export function useStableList(items, key) {
  const seen = useRef({ key, items: /** @type {Map<string, T>} */ (new Map()) });
  const [, setCleared] = useState(0);
  const isExhausted = items?.length === 0 && seen.current.items.size > MAX_GONE;
  if (seen.current.key !== key || document.hidden || isExhausted) seen.current = { key, items: new Map() };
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
