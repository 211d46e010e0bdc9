// Follows the audit journal: the newest records first, then only new ones, and older ones on request.

import { get, withQuery } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";
import { rememberNames } from "../lib/run-names.js";
import { hasRole } from "../lib/session.js";
import { html, useMemo } from "../lib/ui.js";
import { mergeRecords } from "./records.js";

/** @import { AuditRecord, Page } from "./types.js" */

/**
 * Consecutive matching records, oldest first, and the cursor of those before them.
 * @typedef {{records: AuditRecord[], olderCursor: string | null}} Excerpt
 */

/** @typedef {import("../lib/poll.js").Query<Excerpt> & {loadOlder: () => void}} Journal */

/** A page that stays open starts over after this many new records. */
const MAX_FOLLOWED = 500;

/**
 * @param {string} path
 * @param {import("../lib/api.js").Params} params Includes the page size, as `limit`.
 */
function follow(path, params) {
  /** @type {(more: import("../lib/api.js").Params) => Promise<Page<AuditRecord>>} */
  const read = async (more) => {
    const page = await get(path, { ...params, order: "desc", ...more });
    rememberNames(page.items);
    return page;
  };
  /** @type {Excerpt} */
  let excerpt = { records: [], olderCursor: null };
  let followed = 0;
  let wantsOlder = false;

  async function load() {
    const { records, olderCursor } = excerpt;
    if (wantsOlder && olderCursor) {
      const page = await read({ cursor: olderCursor });
      wantsOlder = false;
      excerpt = { records: mergeRecords(page.items, records), olderCursor: page.next_cursor };
      return excerpt;
    }
    const after = followed < MAX_FOLLOWED ? records.at(-1)?.seq : undefined;
    const page = await read({ after });
    if (after !== undefined && !page.next_cursor) {
      followed += page.items.length;
      if (page.items.length > 0) excerpt = { records: mergeRecords(records, page.items), olderCursor };
      return excerpt;
    }
    // If more than a page is new, the old records are dropped: keeping them would leave an unseen gap.
    followed = 0;
    excerpt = { records: mergeRecords(page.items), olderCursor: page.next_cursor };
    return excerpt;
  }

  return { load, requestOlder: () => (wantsOlder = true) };
}

/**
 * @param {string} path
 * @param {import("../lib/api.js").Params} params
 * @param {number} [intervalMs]
 * @returns {Journal}
 */
export function useJournal(path, params, intervalMs = 5000) {
  const key = withQuery(path, params);
  const { load, requestOlder } = useMemo(() => follow(path, params), [key]);
  const query = usePoll(key, load, { intervalMs });
  function loadOlder() {
    requestOlder();
    query.refresh();
  }
  return { ...query, loadOlder };
}

/**
 * Returns the filter for the records before `seq`, newest first. The API has no `before`, but the console ships with
 * the node, so it can rely on the format of a cursor.
 * @param {number} seq
 */
export const before = (seq) => ({ order: "desc", cursor: btoa(String(seq)).replaceAll("=", "") });

/**
 * Returns the path and filter of a run's records. Only the audit search still works after the run is evicted.
 * @param {string} run
 * @returns {[string, import("../lib/api.js").Params]}
 */
export const runJournal = (run) =>
  hasRole("auditor") ? ["/v1/audit", { run }] : [`/v1/runs/${encodeURIComponent(run)}/journal`, {}];

/** @param {{journal: Journal}} props */
export const LoadOlderButton = ({ journal }) =>
  journal.data?.olderCursor &&
  html`<button type="button" class="button small" onClick=${journal.loadOlder}>Load older</button>`;
