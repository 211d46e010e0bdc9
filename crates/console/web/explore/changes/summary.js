// Sums up a run's operations and audit records, by the rules of `ringfence run changes`.

import { RECEIPT, writeIdentity } from "../records.js";
import { describeUnlisted, describeWritten } from "../written.js";

/** @import { AuditRecord } from "../types.js" */

/** @typedef {{kind: string, resource: string, action: string | null, detail: string | null,
 *   written?: string}} Use */
/** @typedef {Use & {count: number}} Change */

export const KINDS = ["changed", "unknown", "pending", "failed", "rejected", "leased", "read"];
const LEASE_REQUESTS = ["lease.acquire", "lease.break_glass"];
const ADMISSION_PREFIX = "ringfence/runs/";

/** @type {Record<string, string>} */
const KIND_BY_STATE = {
  succeeded: "changed",
  running: "unknown",
  unknown: "unknown",
  failed: "failed",
  canceled: "rejected",
  queued: "pending",
  awaiting_approval: "pending",
};

/** @type {(kind: string, resources: string[], action?: string | null, detail?: string | null) => Use[]} */
const uses = (kind, resources, action = null, detail = null) =>
  resources
    .filter((resource) => !resource.startsWith(ADMISSION_PREFIX))
    .map((resource) => ({ kind, resource, action, detail }));

/**
 * @param {AuditRecord} record
 * @param {boolean} isRetained Whether its operation was loaded, which has more details.
 */
function kindOf({ stage, event, error, to_state: state }, isRetained) {
  if (stage === "replayed") return null;
  if (stage === "rejected") return "rejected";
  if (event === "gateway.read") return "read";
  const isApplied = state === "succeeded" || (stage === "completed" && event === RECEIPT && !error);
  return isApplied && !isRetained ? "changed" : null;
}

/**
 * @param {any} operation
 * @param {boolean} hasRejection Whether an audit record already shows it as rejected.
 */
function usesOf(operation, hasRejection) {
  const { state, resource, action, other_resources: others = [], sources = [] } = operation;
  if (hasRejection && ["canceled", "queued"].includes(state)) return [];
  const kind = KIND_BY_STATE[state];
  const steps = (operation.steps ?? []).map((/** @type {{resource: string}} */ step) => step.resource);
  const detail = operation.check?.unseen_change ? "replaced an unseen change" : operation.cancel_reason;
  return [
    ...uses(kind, [resource, ...steps, ...others], action, detail),
    ...uses("read", kind === "rejected" ? [] : sources),
  ];
}

/** @param {Use[]} all */
function count(all) {
  /** @type {Map<string, Change>} */
  const changes = new Map();
  for (const use of all) {
    const key = [KINDS.indexOf(use.kind), use.resource, use.action, use.detail, use.written].join("\0");
    changes.set(key, { ...use, count: (changes.get(key)?.count ?? 0) + 1 });
  }
  return [...changes].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, change]) => change);
}

/**
 * Returns the resources that a receipt lists, and beyond its limit the scopes that cover the others.
 * @param {AuditRecord} receipt
 * @returns {Use[]}
 */
function listedBy(receipt) {
  const { action, changes = [], change_scopes: scopes = [] } = receipt;
  const use = { kind: "changed", action, detail: null };
  return [
    ...changes.map((change) => ({ ...use, resource: change.resource, written: describeWritten(change) })),
    ...scopes.map((resource) => ({ ...use, resource, detail: describeUnlisted(receipt) })),
  ];
}

/** @param {AuditRecord} record */
const listsChanges = (record) => kindOf(record, false) === "changed" && Boolean(record.changes?.length);

/**
 * @param {any[]} operations
 * @param {AuditRecord[]} records Oldest first.
 * @param {import("../../waits/types.js").PastLease[]} [leases]
 * @returns {Change[]}
 */
export function summarize(operations, records, leases = []) {
  const retained = new Set(operations.map(({ id }) => id));
  const recorded = new Set();
  const ofRecords = records.flatMap((record) => {
    const { operation, resource, resources, action, error } = record;
    const kind = kindOf(record, retained.has(operation));
    if (!kind || listsChanges(record) || (operation && recorded.has(`${kind} ${operation}`))) return [];
    recorded.add(`${kind} ${operation}`);
    // The further resources of a rejected receipt are its conflicts, which the write need not have touched.
    const isSingle = !resources?.length || record.event === RECEIPT;
    return uses(kind, isSingle ? (resource ? [resource] : []) : resources, action, error);
  });

  // A guard can deliver a receipt twice. One that lists its changes says more than the write's operation.
  const receipts = [
    ...new Map(records.filter(listsChanges).map((it) => [writeIdentity(it) ?? it.seq, it])).values(),
  ];
  const isListed = (/** @type {any} */ { id, state, resource, executor }) =>
    state === "succeeded" &&
    receipts.some((it) => it.operation === id || (it.lease === executor?.lease && it.resource === resource));
  const ofOperations = operations
    .filter((each) => !isListed(each))
    .flatMap((each) => usesOf(each, recorded.has(`rejected ${each.id}`)));

  // A gateway's automatic lease belongs to its write. No request for a lease names it.
  const requested = new Set(
    records.filter((it) => it.job || LEASE_REQUESTS.includes(it.event)).map((it) => it.lease),
  );
  const scopes = leases
    .filter(({ lease }) => requested.has(lease))
    .flatMap(({ held }) => held.map(({ scope }) => scope));
  // A job holds its write set once, although each takeover has a lease of its own.
  const held = uses("leased", records.some((it) => it.job) ? [...new Set(scopes)] : scopes);
  return count([...ofRecords, ...receipts.flatMap(listedBy), ...ofOperations, ...held]);
}

/**
 * Returns the resources of the writes that have no operation: a guard's receipts, and operations past their retention.
 * @param {any[]} operations All of the run's retained operations.
 * @param {AuditRecord[]} records
 */
export function changedOnlyInJournal(operations, records) {
  const retained = new Set(operations.map(({ id }) => id));
  // A guard's receipt does not name the operation that it belongs to.
  const written = summarize(operations, []).filter(({ kind }) => ["changed", "unknown"].includes(kind));
  const planned = new Set(written.map(({ resource }) => resource));
  const others = records.filter(({ operation, resource }) =>
    operation ? !retained.has(operation) : !planned.has(resource ?? ""),
  );
  const changed = summarize([], others).filter(({ kind }) => kind === "changed");
  return [...new Set(changed.map(({ resource }) => resource))];
}
