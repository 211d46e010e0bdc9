// A cache of run names. The lookups of one render share a request.

import { get } from "./api.js";
import { hasRole } from "./session.js";
import { Store, useStore } from "./store.js";

const MAX_IDS = 100;
const MAX_JOURNAL_LOOKUPS = 20;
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

/**
 * The cluster evicts a run minutes after its end, but its records have its job's name.
 * @param {string[]} ids
 */
async function searchJournal(ids) {
  const pages = await Promise.all(ids.map((run) => get("/v1/audit", { run, limit: 1 })));
  rememberNames(pages.flatMap((page) => page.items));
}

/** @param {{run: string | null, job?: string | null}[]} records */
export function rememberNames(records) {
  const named = records.filter(({ run, job }) => run && job && !names.get(run));
  for (const { run, job } of named) store(String(run), job ?? null);
  if (named.length > 0) version.set(version.value + 1);
}

/**
 * @param {string} id
 * @param {string | null} name
 */
function store(id, name) {
  if (names.size >= MAX_CACHED) names.delete(names.keys().next().value ?? "");
  names.set(id, name);
}

async function flush() {
  while (queue.length) {
    const ids = queue.splice(0, MAX_IDS);
    try {
      const page = await get("/v1/runs", { ids: ids.join(","), limit: MAX_IDS });
      for (const run of page.items) names.set(run.id, run.name);
      version.set(version.value + 1);

      const evicted = ids.filter((id) => !names.get(id)).slice(0, MAX_JOURNAL_LOOKUPS);
      if (hasRole("auditor")) await searchJournal(evicted);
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
      store(id, null);
      if (queue.push(id) === 1) setTimeout(flush);
    }
    return names.get(id) ?? null;
  };
}
