import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { before, beforeEach, test } from "node:test";
import { Guard, migrate } from "ringfence/guard";
import { until } from "../../support/wait.js";
import { postgres } from "../support/postgres.js";

const DIRECTORY = new URL("../../../../../crates/guard/sql/", import.meta.url);
const SCRIPTS = readdirSync(DIRECTORY)
  .sort()
  .map((file) => readFileSync(new URL(file, DIRECTORY), "utf8"));
const SCHEMA = `SELECT proname || md5(prosrc) FROM pg_proc WHERE pronamespace = 'ringfence'::regnamespace
  UNION SELECT relname || relreplident::text FROM pg_class WHERE relnamespace = 'ringfence'::regnamespace ORDER BY 1`;

export default function migrations() {
  let pool;
  const reset = () => pool.query("DROP SCHEMA IF EXISTS ringfence CASCADE");
  const assertCurrent = async () =>
    assert.deepEqual((await pool.query(SCHEMA)).rows, (await postgres.pool.query(SCHEMA)).rows);

  before(async () => {
    await postgres.pool.query("CREATE DATABASE migrations");
    pool = postgres.connect({ database: "migrations" });
  });
  beforeEach(reset);

  test("concurrent migrations install the schema once", async () => {
    await assert.rejects(Guard.connect({ pool }), /migrate\(pool\)/);
    await Promise.all([migrate(pool), migrate(pool), migrate(pool)]);
    await assertCurrent();
  });

  test("a schema is upgraded from its first and its last steps", async () => {
    for (const count of [1, SCRIPTS.length - 1, SCRIPTS.length]) {
      await reset();
      await pool.query(SCRIPTS.slice(0, count).join(""));
      await migrate(pool);
      await assertCurrent();
    }
  });

  test("other writers continue while a migration waits for a long transaction", async () => {
    const last = SCRIPTS.findIndex((script) => script.includes("ringfence.migrations VALUES (17)"));
    await pool.query(SCRIPTS.slice(0, last + 1).join(""));
    const report = await pool.connect();
    await report.query("BEGIN; TABLE ringfence.changes");
    const migrated = migrate(pool);
    try {
      const waiters = "SELECT FROM pg_locks WHERE relation = 'ringfence.changes'::regclass AND NOT granted";
      await until("the migration waits", async () => (await report.query(waiters)).rowCount > 0);
      await pool.query("SET LOCAL lock_timeout = '10s'; DELETE FROM ringfence.changes");
    } finally {
      await report.query("COMMIT");
      report.release();
      await migrated;
    }
    await assertCurrent();
  });

  test("`statement_timeout` does not end the retries of a migration", async () => {
    const last = SCRIPTS.findIndex((script) => script.includes("ringfence.migrations VALUES (20)"));
    await pool.query(SCRIPTS.slice(0, last + 1).join(""));
    const options = "-c statement_timeout=500 -c lock_timeout=1000";
    const report = await pool.connect();
    await report.query("BEGIN; TABLE ringfence.unchecked_changes");
    try {
      const migrated = migrate(postgres.connect({ database: "migrations", options }));
      await assert.rejects(migrated, /kept a table in use/);
    } finally {
      await report.query("COMMIT");
      report.release();
    }
  });

  test("a schema without its rows is completed", async () => {
    await migrate(pool);
    await pool.query("TRUNCATE ringfence.schema_version, ringfence.migrations, ringfence.history");
    await migrate(pool);
    assert.equal((await pool.query("TABLE ringfence.history")).rowCount, 1);
  });

  test("a role that owns only the schema can migrate", async () => {
    await pool.query("CREATE ROLE service LOGIN; CREATE SCHEMA ringfence AUTHORIZATION service");
    await migrate(postgres.connect({ database: "migrations", user: "service" }));
    await assertCurrent();
  });

  test("a newer schema is accepted only if it is compatible", async () => {
    await migrate(pool);
    await pool.query("INSERT INTO ringfence.migrations VALUES (99)");
    await migrate(pool);
    await pool.query("UPDATE ringfence.schema_version SET version = 99");
    await assert.rejects(migrate(pool), /upgrade the ringfence package/);
  });
}
