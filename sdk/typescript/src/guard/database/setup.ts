/** Checks at startup that the database can serve guarded writes. */
import type { Pool } from "pg";
import { checkPool, evaluate } from "./database.js";
import { checkSchema } from "./migrate.js";

const MIN_SERVER_VERSION = 120_000;
const FACTS = `jsonb_build_object(
  'version', current_setting('server_version_num')::integer,
  'defaultIsolation', current_setting('default_transaction_isolation'),
  'readOnly', current_setting('transaction_read_only')::boolean,
  'forbidden', (SELECT min(relname) FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE nspname = 'ringfence' AND relname IN ('marks', 'operations') AND NOT (
      has_schema_privilege(relnamespace, 'USAGE') AND (
        SELECT bool_and(has_table_privilege(pg_class.oid, privilege))
        FROM unnest('{SELECT,INSERT,UPDATE}'::text[]) AS privilege))))`;

interface Facts {
  version: number;
  defaultIsolation: string;
  readOnly: boolean;
  forbidden: string | null;
}

export async function checkDatabase(pool: Pool): Promise<Pick<Facts, "defaultIsolation">> {
  await checkPool(pool);
  const facts = await evaluate<Facts>(pool, FACTS);
  if (facts.version < MIN_SERVER_VERSION)
    throw new Error("the guard needs PostgreSQL 12 or later; upgrade it");
  if (facts.readOnly) throw new Error("the pool's database is read-only; connect it to the primary");
  if (facts.forbidden) {
    throw new Error(
      `the pool's role cannot write ringfence.${facts.forbidden}; grant it USAGE on the schema \`ringfence\`, ` +
        "and SELECT, INSERT, UPDATE and DELETE on its tables",
    );
  }
  await checkSchema(pool);
  return facts;
}
