// A cache of run names. The lookups of one render share a request.

import { get } from "./api.js";
import { Store, useStore } from "./store.js";

const MAX_IDS = 100;
const MAX_CACHED = 5000;
const RETRY_MS = 5000;

/**
 * `null` while a name is requested, or if the run is no longer retained.
 * @type {Map<string, string | null>}
 */
const names = new Map();
/** @type {string[]} */
const queue = [];
const version = new Store(0);

async function flush() {
  while (queue.length) {
    const ids = queue.splice(0, MAX_IDS);
    try {
      const page = await get("/v1/runs", { ids: ids.join(","), limit: MAX_IDS });
      for (const run of page.items) names.set(run.id, run.name);
      version.set(version.value + 1);
    } catch {
      setTimeout(() => ids.forEach((id) => names.delete(id)), RETRY_MS);
    }
  }
}

/**
 * Returns a function that maps a run ID to its name, or to `null` until the name is known.
 * @returns {(id: string) => string | null}
 */
export function useRunNames() {
  useStore(version);
  return (id) => {
    if (!names.has(id)) {
      if (names.size >= MAX_CACHED) names.delete(names.keys().next().value ?? "");
      names.set(id, null);
      if (queue.push(id) === 1) setTimeout(flush);
    }
    return names.get(id) ?? null;
  };
}
