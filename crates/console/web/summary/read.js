// Reads the summary that a guard has made of a write, and arranges its rows for display.

import { groupBy } from "../lib/group.js";
import { withSealMarks } from "./seal.js";

/**
 * @typedef {"inserted" | "updated" | "deleted"} Change
 * @typedef {{name: string, old?: string | null, new?: string | null, truncated?: boolean,
 *   isUnbound?: boolean}} Column
 * @typedef {{table: string, change: Change, resource?: string, name?: string | null, columns?: Column[],
 *   isUnbound?: boolean}} Row `isUnbound` is about its resource.
 * @typedef {{table: string} & Record<Change, number>} TableCounts
 * @typedef {{title: string, account?: string, tables: TableCounts[], rows?: Row[],
 *   unprotected_tables?: string[], seal?: string, bindsOnlyCounts?: boolean, bindsOnlyResources?: boolean}} Summary
 * @typedef {{rows: Row[], columns: Column[]}} Group Rows whose change reads the same.
 * @typedef {{table: string, change: Change, count: number, groups: Group[]}} Section
 * @typedef {(value: any) => boolean} Check
 */

/** @type {Change[]} */
export const CHANGES = ["inserted", "updated", "deleted"];

/** @type {Check} */
const isText = (value) => typeof value === "string";
/** @type {Check} */
const isCount = (value) => Number.isSafeInteger(value) && value >= 0;
/** @type {Check} */
const isValue = (value) => value == null || isText(value);
/** @type {(check: Check) => Check} */
const optional = (check) => (value) => value === undefined || check(value);
/** @type {(check: Check) => Check} */
const listOf = (check) => (value) => Array.isArray(value) && value.every(check);

/**
 * An unknown member fails the check, because the page would silently omit what it says.
 * @type {(members: Record<string, Check>) => Check}
 */
const objectOf = (members) => (value) =>
  value instanceof Object &&
  Object.keys(value).every((name) => Object.hasOwn(members, name)) &&
  Object.entries(members).every(([name, check]) => check(value[name]));

const isColumn = objectOf({
  name: isText,
  old: isValue,
  new: isValue,
  truncated: optional((value) => typeof value === "boolean"),
});
const isRow = objectOf({
  table: isText,
  change: (value) => CHANGES.includes(value),
  resource: optional(isText),
  name: isValue,
  columns: optional(listOf(isColumn)),
});
const isSummary = objectOf({
  title: (value) => isText(value) && value.trim() !== "",
  account: optional(isText),
  tables: listOf(objectOf({ table: isText, inserted: isCount, updated: isCount, deleted: isCount })),
  rows: optional(listOf(isRow)),
  unprotected_tables: optional(listOf(isText)),
  seal: optional(isText),
});

/** @param {{table: string, change: Change}} row */
const sectionKey = ({ table, change }) => `${change} ${table}`;

/**
 * Returns whether the summary lists exactly the rows that it counts, or none.
 * @param {Summary} summary
 */
function listsItsCounts({ tables, rows }) {
  if (!rows) return true;

  const counted = tables.flatMap((counts) =>
    CHANGES.map((change) => ({ key: sectionKey({ table: counts.table, change }), count: counts[change] })),
  );
  return (
    counted.every(({ key, count }) => rows.filter((row) => sectionKey(row) === key).length === count) &&
    counted.reduce((total, { count }) => total + count, 0) === rows.length
  );
}

/**
 * Returns the summary, or `undefined` if it is malformed. A worker hands it to the cluster, so it can be anything.
 * @param {any} value
 * @returns {Summary | undefined}
 */
export const readSummary = (value) =>
  isSummary(value) && listsItsCounts(value) ? withSealMarks(value) : undefined;

/** @param {{columns?: Column[]}} row */
export const isTruncated = ({ columns = [] }) => columns.some((column) => column.truncated);

/**
 * Returns whether the summary leaves out tables, rows or parts of values.
 * @param {Summary} summary
 */
export const hasOmissions = ({ rows, unprotected_tables: unprotected = [] }) =>
  unprotected.length > 0 || !rows || rows.some(isTruncated);

/**
 * Omits the column that names a new or deleted row. It would repeat the name, and set every row apart.
 * @param {Row} row
 */
function ownColumns({ change, name, columns = [] }) {
  const [first, ...others] = columns;
  const isName =
    change !== "updated" && name && first && !first.truncated && (first.old ?? first.new) === name;
  return isName ? others : columns;
}

/**
 * @param {Row[]} rows
 * @returns {Group[]}
 */
function groupRows(rows) {
  // Truncated values can differ in the part that is missing.
  const groups = groupBy(rows, (row) => (isTruncated(row) ? row : JSON.stringify(ownColumns(row))));

  // The exceptions come first, so that a long list of equal changes cannot bury them.
  return groups
    .map((equal) => ({ rows: equal, columns: ownColumns(equal[0]) }))
    .sort((a, b) => a.rows.length - b.rows.length);
}

/**
 * Returns one section for each table and kind of change, starting with that of the request's own resource.
 * @param {Row[]} rows
 * @param {string} resource
 * @returns {Section[]}
 */
export function sectionsOf(rows, resource) {
  const ownFirst = rows.toSorted((a, b) => Number(b.resource === resource) - Number(a.resource === resource));
  return groupBy(ownFirst, sectionKey).map((same) => ({
    table: same[0].table,
    change: same[0].change,
    count: same.length,
    groups: groupRows(same),
  }));
}
