// Collects the audit records of an operation, an idempotency key or a business key.

import { ApiError, get } from "../lib/api.js";
import { mergeRecords } from "./records.js";
import { groupBy, isClaim, matchByCommand, verdicts } from "./verdict.js";

/** @import { AuditRecord, Operation, Page } from "./types.js" */
/** @import { Trail, Verdict } from "./verdict.js" */

/** @typedef {{verdicts: Verdict[], records: AuditRecord[], isComplete: boolean}} Findings */

const MAX_OPERATIONS = 10;
const MAX_PAGES = 3;
const PAGE_SIZE = 1000;

/** Reads the journal within limits, and notes whether it reached one. */
class Reader {
  isComplete = true;

  /** @param {import("../lib/api.js").Params} filter */
  async records(filter) {
    const records = [];
    let cursor = null;
    for (let pages = 0; pages < MAX_PAGES; pages += 1) {
      /** @type {Page<AuditRecord>} */
      const page = await get("/v1/audit", { ...filter, limit: PAGE_SIZE, cursor });
      records.push(...page.items);
      cursor = page.next_cursor;
      if (!cursor) return records;
    }
    this.isComplete = false;
    return records;
  }
}

/** @param {string} operation */
async function hasSteps(operation) {
  try {
    return (await get(`/v1/operations/${operation}`)).steps?.length > 0;
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return false;
    throw error;
  }
}

/**
 * A guard's receipt usually names neither the operation nor the key, so the resource is searched too.
 * @param {Reader} reader
 * @param {string} operation
 * @returns {Promise<Trail | null>}
 */
async function followOperation(reader, operation) {
  const own = await reader.records({ operation });
  if (own.length === 0) return null;
  const claim = own.find(isClaim);
  if (!claim) return { operation, records: own, hasSteps: await hasSteps(operation), similar: [] };
  const later = await reader.records({ resource: claim.resource, after: claim.seq });
  const { receipts, similar } = matchByCommand(claim, mergeRecords(own, later));
  return { operation, records: mergeRecords(own, receipts), hasSteps: await hasSteps(operation), similar };
}

/**
 * @param {string} field `operation`, `key` or `business_key`.
 * @param {string} value
 * @returns {Promise<Findings>}
 */
export async function investigate(field, value) {
  const reader = new Reader();
  const keyed = field === "key" ? await reader.records({ key: value }) : [];
  let ids = field === "operation" ? [value] : [...new Set(keyed.flatMap((record) => record.operation ?? []))];
  if (field === "business_key") {
    /** @type {Page<Operation>} */
    const page = await get("/v1/operations", { business_key: value, limit: MAX_OPERATIONS + 1 });
    ids = page.items.map((operation) => operation.id);
    if (page.next_cursor) reader.isComplete = false;
  }
  if (ids.length > MAX_OPERATIONS) reader.isComplete = false;
  const followed = await Promise.all(ids.slice(0, MAX_OPERATIONS).map((id) => followOperation(reader, id)));
  const trails = followed.filter((trail) => trail !== null);

  const attributed = new Set(trails.flatMap((trail) => trail.records.map((record) => record.seq)));
  const unclaimed = keyed.filter((record) => !record.operation && !attributed.has(record.seq));
  for (const records of groupBy(unclaimed, (record) => `${record.resource} ${record.action}`)) {
    trails.push({ operation: null, records, hasSteps: false, similar: [] });
  }
  const { isComplete } = reader;
  const records = mergeRecords(keyed, ...trails.map((trail) => trail.records));
  return { verdicts: verdicts(trails, isComplete), records, isComplete };
}
