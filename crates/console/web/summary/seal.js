// The values of a summary to which the guard does not hold the approved write. Its seal names them, because older
// consoles reject a summary with a further member. `crates/guard/schema/approval/sealed_rows.sql` has the format.

/** @import { Summary } from "./read.js" */

/** The fields of a seal that binds no rows: the position, the counts, the unprotected tables and the MAC. */
const COUNTS_ONLY_FIELDS = 4;

/**
 * Returns a copy of a summary in which the columns and the rows that can still differ are marked.
 * @param {Summary} summary
 * @returns {Summary}
 */
export function withSealMarks(summary) {
  const fields = (summary.seal ?? "").split(";");
  const listed = fields.find((field) => field.startsWith("unbound="))?.slice("unbound=".length) ?? "";
  const unbound = new Map(listed.split(",").map((row) => [row.split(":")[0], row.split(":")[1]?.split(".")]));

  const rows = summary.rows?.map((row, index) => {
    const items = unbound.get(String(index)) ?? [];
    const columns = row.columns?.map((column, at) => ({ ...column, isUnbound: items.includes(String(at)) }));
    return { ...row, columns, isUnbound: items.includes("r") };
  });
  const bindsOnlyResources = fields.some((field) => field.startsWith("resources="));
  return { ...summary, rows, bindsOnlyCounts: fields.length === COUNTS_ONLY_FIELDS, bindsOnlyResources };
}
