// Collects the audit records of an operation, an idempotency key, a business key or a resource.

import { gatewayCall } from "../gateway/call.js";
import { ApiError, get } from "../lib/api.js";
import { readRestoredAt } from "../lib/restore.js";
import { RECEIPT, mergeRecords, operationState } from "./records.js";
import { commandsOf, identicalTo, isClaim, splitIntoTrails } from "./trails.js";
import { resourceVerdicts, verdicts } from "./verdict.js";

/** @import { AuditRecord, Operation, Page } from "./types.js" */
/** @import { Trail } from "./trails.js" */
/** @import { Verdict } from "./verdict.js" */

/** @typedef {{verdicts: Verdict[], records: AuditRecord[], isComplete: boolean, restoredAt: number | null}} Findings */

/** The limit on the operations or resources that one stage of a search reads. */
const MAX_LOOKUPS = 10;
const MAX_PAGES = 5;
const PAGE_SIZE = 1000;

/** Reads the journal within limits, and notes whether it reached one. */
class Reader {
  isComplete = true;
  /**
   * Everything read so far, oldest first.
   * @type {AuditRecord[]}
   */
  records = [];
  /** @type {Set<string>} */
  operationsRead = new Set();

  /** @param {import("../lib/api.js").Params} filter */
  async read(filter) {
    const records = [];
    let cursor = null;
    for (let pages = 0; pages < MAX_PAGES && (pages === 0 || cursor); pages += 1) {
      /** @type {Page<AuditRecord>} */
      const page = await get("/v1/audit", { ...filter, limit: PAGE_SIZE, cursor });
      records.push(...page.items);
      cursor = page.next_cursor;
    }
    if (cursor) this.isComplete = false;
    this.records = mergeRecords(this.records, records);
    return { records, isComplete: !cursor };
  }

  /**
   * Calls `lookUp` for as many distinct names as the limit allows.
   * @param {(string | null)[]} names
   * @param {(name: string) => Promise<unknown>} lookUp
   */
  async each(names, lookUp) {
    const distinct = [...new Set(names.flatMap((name) => name ?? []))];
    if (distinct.length > MAX_LOOKUPS) this.isComplete = false;
    await Promise.all(distinct.slice(0, MAX_LOOKUPS).map(lookUp));
  }

  /** @param {(string | null)[]} ids */
  readOperations(ids) {
    return this.each(
      ids.filter((id) => id && !this.operationsRead.has(id)),
      (operation) => {
        this.operationsRead.add(operation);
        return this.read({ operation });
      },
    );
  }

  /**
   * Reads a resource's newest records and, if it has too many, also those that follow record `after`.
   * @param {string} resource
   * @param {number} [after]
   */
  async readResource(resource, after) {
    const { records, isComplete } = await this.read({ resource, order: "desc" });
    if (!isComplete && after !== undefined && !records.some((record) => record.seq <= after)) {
      await this.read({ resource, after });
    }
  }
}

/** @param {string} id */
async function readOperation(id) {
  try {
    return await get(`/v1/operations/${id}`);
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  }
}

/**
 * Sets `backedUpState`. A restore starts a new journal, so an operation that has finished without changing state
 * in it had finished before the backup. The end time covers records that have expired or are yet to arrive.
 * @param {Trail} trail
 * @param {number} restoredAt
 */
async function noteBackedUpState(trail, restoredAt) {
  const hasChanged = trail.records.some((record) => record.stage !== "replayed" && operationState(record));
  const operation = trail.operation && !hasChanged && (await readOperation(trail.operation));
  if (!operation || !(Date.parse(operation.ended_at) < restoredAt)) return;
  // A failure frees the business key, and lets the gateway pass the client's key on to another operation.
  const isFinal =
    operation.state === "succeeded" ||
    (operation.state === "failed" && !operation.business_key && !gatewayCall(operation.command));
  if (isFinal) trail.backedUpState = operation.state;
}

/** @param {Trail} trail */
const isWhole = ({ records }) =>
  records.some(isClaim) &&
  ["succeeded", "failed", "canceled"].includes(records.map(operationState).findLast(Boolean) ?? "");

/**
 * Returns all trails, after reading what the resources' records leave open about those that `select` returns.
 * @param {Reader} reader
 * @param {(all: Trail[]) => Trail[]} select
 * @param {string[]} [searched] The operations that were searched for.
 */
async function completeTrails(reader, select, searched = []) {
  const partial = select(splitIntoTrails(reader.records)).filter((trail) => !isWhole(trail));
  await reader.readOperations(partial.map((trail) => trail.operation).reverse());
  const all = splitIntoTrails(reader.records);
  const mayHaveSteps = select(all).filter(
    (trail) => searched.includes(trail.operation ?? "") || commandsOf(trail).length > 1,
  );
  await reader.each(
    mayHaveSteps.map((trail) => trail.operation),
    async (id) =>
      Object.assign(all.find((trail) => trail.operation === id) ?? {}, {
        hasSteps: (await readOperation(id))?.steps?.length > 0,
      }),
  );
  return all;
}

/**
 * @param {string} resource
 * @returns {Promise<Findings>}
 */
async function investigateResource(resource) {
  const reader = new Reader();
  await reader.readResource(resource);
  // The journal also returns the records of scopes that contain the resource.
  const select = (/** @type {Trail[]} */ all) =>
    all.filter(({ records }) =>
      records.some((record) => record.resource === resource || record.resources?.includes(resource)),
    );
  const trails = select(await completeTrails(reader, select));
  const { records, isComplete } = reader;
  const restoredAt = await readRestoredAt();
  return {
    verdicts: resourceVerdicts(resource, trails, isComplete, restoredAt),
    records,
    isComplete,
    restoredAt,
  };
}

/**
 * @param {string} field `operation`, `key`, `business_key` or `resource`.
 * @param {string} value
 * @returns {Promise<Findings>}
 */
export async function investigate(field, value) {
  if (field === "resource") return investigateResource(value);
  const reader = new Reader();
  const keyed = field === "key" ? (await reader.read({ key: value })).records : [];
  let ids = field === "operation" ? [value] : keyed.flatMap((record) => record.operation ?? []);
  if (field === "business_key") {
    /** @type {Page<Operation>} */
    const page = await get("/v1/operations", { business_key: value, limit: MAX_LOOKUPS + 1 });
    ids = page.items.map((operation) => operation.id);
    if (page.next_cursor) reader.isComplete = false;
  }
  await reader.readOperations(ids);

  // A guard's receipt usually names neither the operation nor the key, and an identical command has another key.
  // Both are found only through the resource.
  const found = reader.records;
  await reader.each(
    found.filter((record) => isClaim(record) || record.event === RECEIPT).map((record) => record.resource),
    (resource) => reader.readResource(resource, found[0].seq),
  );
  const seqs = new Set(found.map((record) => record.seq));
  const ownOf = (/** @type {Trail[]} */ all) =>
    all.filter((trail) => trail.records.some((record) => seqs.has(record.seq)));
  const all = await completeTrails(reader, (all) => [...identicalTo(ownOf(all), all), ...ownOf(all)], ids);
  const own = ownOf(all);
  const restoredAt = await readRestoredAt();
  if (restoredAt)
    await Promise.all(own.slice(0, MAX_LOOKUPS).map((trail) => noteBackedUpState(trail, restoredAt)));
  const { isComplete } = reader;
  const records = mergeRecords(keyed, ...own.map((trail) => trail.records));
  return { verdicts: verdicts(own, all, isComplete, restoredAt), records, isComplete, restoredAt };
}
