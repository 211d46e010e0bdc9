// Loads the facts about conflicts that a resource's own records lack.

import { get } from "../../lib/api.js";
import { usePoll } from "../../lib/poll.js";
import { useMemo, useRef } from "../../lib/ui.js";
import { before } from "../journal.js";
import { isWriteStep } from "../records.js";
import { isRead, isStale } from "./conflicts.js";

/** @import { AuditRecord } from "../types.js" */

/**
 * A change that a write replaced, because its upstream only warns.
 * @typedef {{resource: string, origin: string, run: string | null, operation: string | null, fields: string[]}} UnseenChange
 */

/**
 * `reads` has the run's reads of the resource or a parent, such as the repository of a ref.
 * @typedef {{reads: AuditRecord[], replaced?: UnseenChange}} Finding
 */

/** @typedef {Map<string | null, Finding>} Evidence By operation. */

const MAX_RUN_RECORDS = 200;

/** @param {AuditRecord} step */
async function loadReads({ run, resource, seq }) {
  /** @type {{items: AuditRecord[]}} */
  const { items } = await get("/v1/audit", { run, ...before(seq), limit: MAX_RUN_RECORDS });
  return items.filter((record) => isRead(record) && `${resource}/`.startsWith(`${record.resource}/`));
}

/**
 * @param {AuditRecord} step
 * @returns {Promise<Finding>}
 */
async function loadFinding(step) {
  if (isStale(step)) return { reads: await loadReads(step) };
  const operation = await get(`/v1/operations/${step.operation}`).catch((error) => {
    if (error.isTransient) throw error;
  });
  const replaced = operation?.check?.unseen_change;
  return replaced ? { replaced, reads: await loadReads(step) } : { reads: [] };
}

/**
 * Looks up each started or stale write once, because its findings do not change.
 * @param {AuditRecord[]} records
 * @returns {{evidence: Evidence, hasFailed: boolean}}
 */
export function useEvidence(records) {
  const findings = useRef(/** @type {Map<number, Finding>} */ (new Map())).current;
  const steps = records.filter((record) => isStale(record) || (isWriteStep(record) && record.fence != null));
  async function load() {
    for (const step of steps.toReversed()) {
      if (!findings.has(step.seq)) findings.set(step.seq, await loadFinding(step));
    }
  }
  const { receivedAt, error } = usePoll(steps.map(({ seq }) => seq).join() || null, load, {
    intervalMs: Infinity,
  });
  const evidence = useMemo(
    () => new Map(steps.map(({ operation, seq }) => [operation, findings.get(seq) ?? { reads: [] }])),
    [records, receivedAt],
  );
  return { evidence, hasFailed: Boolean(error) };
}
