// Loads the inbox's requests with their summaries, so that no row changes its text after it has appeared.

import { get } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";
import { useRef } from "../lib/ui.js";
import { readSummary } from "../summary/read.js";
import { PAGE_SIZE, pendingSignal } from "./pending.js";

/** @typedef {Map<string, import("../summary/read.js").Summary | undefined>} Summaries By approval ID. */

/**
 * A request's summary never changes, so only a new request causes a lookup.
 * @param {{id: string}[]} approvals
 * @param {Summaries} known
 * @returns {Promise<Summaries>}
 */
async function loadSummaries(approvals, known) {
  if (approvals.every(({ id }) => known.has(id))) return known;

  /** @type {any[]} */
  let operations;
  try {
    operations = (await get("/v1/operations", { state: "awaiting_approval", limit: PAGE_SIZE })).items;
  } catch {
    // The rows show their effects instead, and an open request loads its own summary.
    return known;
  }

  const loaded = new Map(operations.map(({ approval, summary }) => [approval, summary]));
  return new Map(approvals.map(({ id }) => [id, known.get(id) ?? readSummary(loaded.get(id))]));
}

/**
 * Polls a page of pending requests. Each one gains the member `summary`, if it has a valid one.
 * @param {string | undefined} cursor
 * @returns {import("../lib/poll.js").Query<any>}
 */
export function usePendingRequests(cursor) {
  const summaries = useRef(/** @type {Summaries} */ (new Map()));

  async function load() {
    const page = await get("/v1/approvals", { state: "pending", limit: PAGE_SIZE, cursor });
    summaries.current = await loadSummaries(page.items, summaries.current);
    const items = page.items.map((/** @type {any} */ item) => ({
      ...item,
      summary: summaries.current.get(item.id),
    }));
    return { ...page, items };
  }
  return usePoll(`pending ${cursor}`, load, { intervalMs: 30_000, signal: pendingSignal });
}
