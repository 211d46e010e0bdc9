// Assigns audit records to the operation or key that they belong to.

import { groupBy } from "../lib/group.js";
import { RECEIPT, writeOutcome } from "./records.js";

/** @import { AuditRecord } from "./types.js" */

/**
 * The records of one operation, or of the writes with one key or one command for which no operation was claimed.
 * @typedef {object} Trail
 * @property {string | null} operation
 * @property {AuditRecord[]} records Oldest first.
 * @property {boolean} hasSteps
 * @property {string} [backedUpState] The final state that the operation already had in a restored backup.
 */

/** @param {AuditRecord} record */
export const isClaim = (record) =>
  record.event === "operation.create" && record.stage !== "rejected" && record.operation != null;

/** @param {AuditRecord} record */
export const isApplied = (record) => record.event === RECEIPT && writeOutcome(record) === "accepted";

/**
 * Returns the record that names a trail's resource and action.
 * @param {Trail} trail
 */
export const subjectOf = ({ records }) => records.find(isClaim) ?? records.find((record) => record.resource);

/** @param {AuditRecord} record */
const commandOf = ({ resource, fingerprint }) => fingerprint && `${resource} ${fingerprint}`;

/** @param {AuditRecord} record */
const keyOf = ({ resource, key_hash }) => key_hash && `${resource} ${key_hash}`;

/**
 * Returns the commands that a trail requested or applied. An operation with steps has several.
 * @param {Trail} trail
 */
export function commandsOf(trail) {
  const named = [subjectOf(trail), ...trail.records.filter(isApplied)];
  return [...new Set(named.flatMap((record) => (record && commandOf(record)) || []))];
}

/**
 * Finds the operation of each receipt that names none. It is the operation with the receipt's key or, as in
 * `ringfence audit reconcile`, the latest one with the same fingerprint and lease, or else the same fingerprint.
 * @param {AuditRecord[]} records Oldest first.
 */
function matchReceipts(records) {
  const reportedKeys = new Set(
    records.filter((record) => record.event === RECEIPT).flatMap((record) => keyOf(record) ?? []),
  );
  /** @type {Map<string | null, AuditRecord>} */
  const claims = new Map();
  /** @type {Map<string | null, AuditRecord>} */
  const latest = new Map();
  /** @type {Map<AuditRecord, string | null>} */
  const owners = new Map();
  for (const record of records) {
    const [key, command] = [keyOf(record), commandOf(record)];
    if (record.event !== RECEIPT) {
      if (isClaim(record) && !claims.has(record.operation)) {
        claims.set(record.operation, record);
        for (const name of [key, command]) if (name) latest.set(name, record);
      }
      const claim = claims.get(record.operation);
      if (claim?.fingerprint && record.lease) latest.set(`${commandOf(claim)} ${record.lease}`, claim);
    } else if (!record.operation) {
      const similar = latest.get(`${command} ${record.lease}`) ?? latest.get(command);
      // If the target also reports that operation's key, a receipt with another key is a separate write.
      const isSeparate = key && similar && reportedKeys.has(keyOf(similar) ?? "");
      const claim = latest.get(key) ?? (isSeparate ? undefined : similar);
      if (claim) owners.set(record, claim.operation);
    }
  }
  return owners;
}

/**
 * Splits the records that concern writes into trails, oldest first.
 * @param {AuditRecord[]} records Oldest first.
 * @returns {Trail[]}
 */
export function splitIntoTrails(records) {
  const owners = matchReceipts(records);
  const ownerOf = (/** @type {AuditRecord} */ record) => record.operation ?? owners.get(record) ?? null;
  const writes = records.filter(
    (record) => record.operation || record.event === RECEIPT || record.event.startsWith("operation."),
  );
  return groupBy(
    writes,
    (record) =>
      ownerOf(record) ?? `${record.resource} ${record.action} ${record.key_hash ?? record.fingerprint}`,
  ).map((group) => ({ operation: ownerOf(group[0]), records: group, hasSteps: false }));
}

/**
 * Returns the other trails that have a command of `own`.
 * @param {Trail[]} own
 * @param {Trail[]} all
 */
export function identicalTo(own, all) {
  const commands = new Set(own.flatMap(commandsOf));
  return all.filter((trail) => !own.includes(trail) && commandsOf(trail).some((each) => commands.has(each)));
}
