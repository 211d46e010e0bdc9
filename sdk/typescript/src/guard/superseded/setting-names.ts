/**
 * The names of the application's own settings, such as `app.tenant`. PostgreSQL cannot list them, so they are
 * collected from the SQL that sets or reads them.
 */
import type { QueryResult } from "pg";
import { type Send, textOf } from "../database/queries.js";

const NAME = /^(?!ringfence\.)[a-z_]\w*(\.[a-z_]\w*)+$/i;
const MENTION =
  /\b(?:set_config|current_setting)\s*\(\s*(?:'+([\w.]+)'|\$(\d+))|\bset\s+(?:session\s+|local\s+)?([\w"]+\.[\w."]+)/gi;
const STORED_SQL = `SELECT source FROM (
    SELECT concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy
    UNION SELECT prosrc FROM pg_proc WHERE pronamespace NOT IN ('pg_catalog'::regnamespace, 'ringfence'::regnamespace)
      AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = pg_proc.oid AND deptype = 'e')
  ) AS stored (source) WHERE source ILIKE '%set%'`;

const names = new Set(["search_path", "timezone"]);
const searchedPools = new WeakSet<object>();

export function settingNames(): string[] {
  return [...names];
}

/** Takes the parameters of a call of `query`. */
export function noteSettingNames([query, values]: unknown[]): void {
  // The driver has its own error for a missing query.
  if (!query) return;
  for (const [, literal, position, identifier] of String(textOf(query)).matchAll(MENTION)) {
    const bound: unknown[] | undefined = Array.isArray(values) ? values : (query as { values?: [] }).values;
    const name = literal ?? identifier?.replaceAll('"', "") ?? bound?.[Number(position) - 1];
    if (typeof name === "string" && NAME.test(name)) names.add(name.toLowerCase());
  }
}

/** Adds the names in a database's policies and functions, because a function may set the tenant. */
export async function noteStoredNames(pool: object, send: Send): Promise<void> {
  if (searchedPools.has(pool)) return;
  const { rows } = (await send(STORED_SQL)) as QueryResult<{ source: string }>;
  for (const { source } of rows) noteSettingNames([source]);
  searchedPools.add(pool);
}
