/** Migrations of the `ringfence` schema. The files and the lock are those of the Rust and Python guards. */
import type { ClientBase, Pool } from "pg";
import { checkPool, evaluate } from "./database.js";
import { SCRIPTS } from "./scripts.js";
import { inTransaction } from "./transactions.js";

/** A step raises the schema version only if older guards cannot use its result. */
const MAX_SCHEMA_VERSION = 5;
const AFTER_SCHEMA_DUMP = "0000_after_schema_dump.sql";
const REPLICA_IDENTITY = "0001_tables_with_replication.sql";
const RUN_YIELDING = "0019_before_migrations.sql";
/** Needs the `CREATE` privilege on the database even if the schema exists. */
const CREATE_SCHEMA = "CREATE SCHEMA IF NOT EXISTS ringfence;";
/** `run_yielding` retries within one statement, for `lock_timeout` or two minutes. Its last try can add 2 s. */
const EXTEND_TIMEOUT = `
  SELECT set_config('statement_timeout', least(own.setting::bigint + 3000
    + coalesce(nullif(waiting.setting::bigint, 0), 120000), 2147483647)::text, true)
  FROM pg_settings AS own, pg_settings AS waiting
  WHERE own.name = 'statement_timeout' AND own.setting <> '0' AND waiting.name = 'lock_timeout'`;

/**
 * Installs or upgrades the schema in one transaction. Several processes can call it concurrently.
 *
 * If a table is in use, it yields to other writers and retries, for two minutes or the connection's `lock_timeout`.
 */
export async function migrate(pool: Pool): Promise<void> {
  await checkPool(pool);
  await inTransaction(pool, async (db) => {
    await db.query(EXTEND_TIMEOUT);
    await db.query("SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))");
    await db.query(SCRIPTS[AFTER_SCHEMA_DUMP]!);
    const files = await pendingFiles(db);
    if (files.length === 0) return;

    const hasSchema = await evaluate(db, "EXISTS (SELECT FROM pg_namespace WHERE nspname = 'ringfence')");
    if (!hasSchema) await db.query(CREATE_SCHEMA);
    if (files.includes(RUN_YIELDING)) await db.query(SCRIPTS[RUN_YIELDING]!);
    const scripts = files.map((file) => SCRIPTS[file]!.replace(CREATE_SCHEMA, ""));
    await db.query("SELECT ringfence.run_yielding('migrate the schema ringfence', $1)", [scripts]);
  });
}

export async function checkSchema(pool: Pool): Promise<void> {
  if ((await pendingFiles(pool)).length > 0) {
    throw new Error("the `ringfence` schema is missing or outdated; call `await migrate(pool)` first");
  }
}

async function pendingFiles(db: ClientBase | Pool): Promise<string[]> {
  const version = await maximum(db, "schema_version", "version");
  if (version > MAX_SCHEMA_VERSION) {
    throw new Error(
      `the \`ringfence\` schema has version ${version}, but the newest supported version is ` +
        `${MAX_SCHEMA_VERSION}; upgrade the ringfence package`,
    );
  }
  const step = Math.max(version, await maximum(db, "migrations", "step"));
  return Object.keys(SCRIPTS).filter((file) =>
    file === REPLICA_IDENTITY ? step < MAX_SCHEMA_VERSION : parseInt(file, 10) > step,
  );
}

/** Returns 0 if the table does not exist. */
async function maximum(db: ClientBase | Pool, table: string, column: string): Promise<number> {
  const exists = "EXISTS (SELECT FROM pg_tables WHERE schemaname = 'ringfence' AND tablename = $1)";
  if (!(await evaluate(db, exists, [table]))) return 0;
  return evaluate(db, `(SELECT coalesce(max(${column}), 0) FROM ringfence.${table})`);
}
