// The rows that a write inserts, updates or deletes in one table.

import { Badge } from "../components/badge.js";
import { ResourceLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Text } from "../components/text.js";
import { plural } from "../lib/format.js";
import { html } from "../lib/ui.js";

/** @import { Change, Column, Group, Row, Section } from "./read.js" */

const MAX_NAMES = 6;
/** Longer values are stacked, because they would wrap into many short lines side by side. */
const MAX_NARROW_LENGTH = 32;

/** @type {Record<Change, {verb: string, tone: import("../components/badge.js").Tone, headers: string[]}>} */
export const KINDS = {
  inserted: { verb: "Insert", tone: "success", headers: ["Row", "Values"] },
  updated: { verb: "Update", tone: "info", headers: ["Row", "Column", "Old value", "New value"] },
  deleted: { verb: "Delete", tone: "danger", headers: ["Row", "Values"] },
};

/** Marks what the guard does not compare when the approved write runs, such as a time or a generated key. */
const unboundMark = (isUnbound = false) => isUnbound && html`${" "}<${Badge}>Can still differ<//>`;

/**
 * Only data is in a box, so that the text "null" or "not shown" cannot pass for the console's own words.
 * @param {{value: string | null | undefined, side: "old" | "new"}} props
 */
function Value({ value, side }) {
  if (value === undefined) return html`<em class="muted">not shown</em>`;
  if (!value) return html`<em class="muted">${value === null ? "null" : "empty"}</em>`;
  return html`<span class="value ${side}"><${Text} mono value=${value} /></span>`;
}

/** @param {{column: Column}} props */
const ColumnName = ({ column }) => html`<${Text} mono ordered value=${column.name} />
  ${column.truncated && html`${" "}<${Badge} tone="warning">Truncated<//>`}`;

/** @param {{row: Row}} props */
function RowName({ row: { name, resource, isUnbound } }) {
  if (!name && !resource) return html`<em class="muted">unnamed</em>`;
  return html`${name && html`<strong><${Text} value=${name} /></strong>${" "}`}
    ${resource && html`<span class="small"><${ResourceLink} resource=${resource} /></span>${unboundMark(isUnbound)}`}`;
}

/** @param {Column} column */
function oldAndNewCells(column) {
  if (column.old === undefined && column.new === undefined) {
    return html`<td colspan="2" class="wide"><em class="muted">changed, value not shown</em></td>`;
  }

  const before = html`<${Value} side="old" value=${column.old} />`;
  const after = html`<${Value} side="new" value=${column.new} />${unboundMark(column.isUnbound)}`;
  const isLong = [column.old, column.new].some((value) => (value ?? "").length > MAX_NARROW_LENGTH);
  return isLong
    ? html`<td colspan="2" class="whole long"><div><span>Old</span><p>${before}</p><span>New</span><p>${after}</p></div></td>`
    : html`<td>${before}</td><td class="after">${after}</td>`;
}

/** @param {Column} column */
const updateCells = (column) => html`<td><${ColumnName} column=${column} /></td>${oldAndNewCells(column)}`;

/**
 * @param {Column[]} columns
 * @param {"old" | "new"} side
 */
const valueCell = (columns, side) => html`<td class="whole">
  <ul class="plain-list values">
    ${columns.map((column) => html`<li><${ColumnName} column=${column} /> <${Value} side=${side} value=${column[side]} />${unboundMark(column.isUnbound)}</li>`)}
  </ul>
</td>`;

/**
 * Returns the cells of each line that describes a change.
 * @param {Change} change
 * @param {Column[]} columns
 */
function linesOf(change, columns) {
  if (columns.length === 0) {
    const span = KINDS[change].headers.length - 1;
    return [html`<td colspan=${span} class="whole"><em class="muted">values not shown</em></td>`];
  }
  return change === "updated"
    ? columns.map(updateCells)
    : [valueCell(columns, change === "deleted" ? "old" : "new")];
}

/** @param {{group: Group, change: Change}} props */
function RowGroup({ group: { rows, columns }, change }) {
  const lines = linesOf(change, columns);
  const isSingle = rows.length === 1;
  const heading = isSingle
    ? html`<${RowName} row=${rows[0]} />`
    : html`<span class="count">${columns.length > 0 && "Each of "}${plural(rows.length, "row")}</span>`;
  const names = rows.map((row) => html`<li><${RowName} row=${row} /></li>`);

  return html`<tbody>
    ${lines.map(
      (cells, at) =>
        html`<tr>${at === 0 && html`<th scope="rowgroup" rowspan=${lines.length}>${heading}</th>`}${cells}</tr>`,
    )}
    ${
      !isSingle &&
      html`<tr><td colspan=${KINDS[change].headers.length} class="whole">
        <${ShortList} items=${names} noun="rows" class="row-names" limit=${MAX_NAMES} />
      </td></tr>`
    }
  </tbody>`;
}

/** @param {{section: Section}} props */
export function ChangedRows({ section: { table, change, count, groups } }) {
  const { verb, tone, headers } = KINDS[change];
  return html`<table class="changed-rows ${change}">
    <caption><${Badge} tone=${tone}>${verb}<//> ${plural(count, "row")} in <${Text} mono ordered value=${table} /></caption>
    <thead><tr>${headers.map((header) => html`<th scope="col">${header}</th>`)}</tr></thead>
    ${groups.map((group) => html`<${RowGroup} group=${group} change=${change} />`)}
  </table>`;
}
