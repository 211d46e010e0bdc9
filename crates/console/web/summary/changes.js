// The changes in a summary. Whatever it leaves out is stated above them, so that it never looks complete.

import { Badge } from "../components/badge.js";
import { Notice } from "../components/states.js";
import { JsonView, Text } from "../components/text.js";
import { Names } from "../gateway/parts.js";
import { plural } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { CHANGES, isTruncated, sectionsOf } from "./read.js";
import { ChangedRows, KINDS } from "./rows.js";

/** @import { Summary, TableCounts } from "./read.js" */

/** @param {{summary: Summary}} props */
const Omissions = ({
  summary: { rows, unprotected_tables: unprotected = [], bindsOnlyCounts, bindsOnlyResources },
}) => html`
  ${
    bindsOnlyResources &&
    html`<${Notice}>
      <strong>This lists resources, but not their values.</strong> The command decides those, so read it too.
    <//>`
  }
  ${
    unprotected.length > 0 &&
    html`<${Notice} tone="warning">
      <strong>This summary is incomplete.</strong> The write may also change or delete any number of rows
      in ${plural(unprotected.length, "unprotected table")}, which the guard cannot see:
      <${Names} names=${unprotected} />
    <//>`
  }
  ${
    !rows &&
    html`<${Notice} tone="warning">
      <strong>Only counts are shown.</strong> The write changes too much to list its rows and values.
    <//>`
  }
  ${
    bindsOnlyCounts &&
    html`<${Notice} tone="warning">
      <strong>All rows and values can still differ.</strong> This summary is from an outdated guard, which holds the
      write only to the numbers of rows.
    <//>`
  }
  ${
    rows?.some(isTruncated) &&
    html`<${Notice} tone="warning">
      <strong>Some values are truncated.</strong> Only their start is shown, and the rest can differ too.
    <//>`
  }`;

/** @param {{tables: TableCounts[]}} props */
const Counts = ({ tables }) => html`<ul class="plain-list change-counts">
  ${tables.flatMap((counts) =>
    CHANGES.filter((change) => counts[change] > 0).map(
      (change) => html`<li>
        <${Badge} tone=${KINDS[change].tone}>${KINDS[change].verb}<//> ${plural(counts[change], "row")} in${" "}
        <${Text} mono ordered value=${counts.table} />
      </li>`,
    ),
  )}
</ul>`;

/**
 * `resource` is that of the request.
 * @param {{summary: Summary, resource: string}} props
 */
export const Changes = ({
  summary,
  resource,
}) => html`<div class="stack tight" role="group" aria-label="Changes">
  <${Omissions} summary=${summary} />
  ${
    summary.rows
      ? sectionsOf(summary.rows, resource).map((section) => html`<${ChangedRows} section=${section} />`)
      : html`<${Counts} tables=${summary.tables} />`
  }
  ${summary.rows?.length === 0 && html`<p class="muted">The write changes no row of a protected table.</p>`}
</div>`;

/** @param {{value: unknown}} props */
export const MalformedSummary = ({
  value,
}) => html`<div class="stack tight" role="group" aria-label="Changes">
  <${Notice} tone="warning">
    <strong>The summary of this request is malformed.</strong> It is shown as it was received. If you cannot tell
    what will change, deny the request.
  <//>
  <${JsonView} value=${value} />
</div>`;
