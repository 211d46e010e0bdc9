// A handler stops at its own commit if the guard is going to reject its changes.
import assert from "node:assert/strict";
import { before, test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { POSITION } from "../support/products.js";
import { UPDATE, assertStopsAtCommit, notesPool, serveHandler, withClient } from "../support/notes.js";

const LOCKS = "SELECT count(*)::int FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
const SETUP = `
  CREATE FUNCTION release_lock() RETURNS boolean LANGUAGE sql AS 'SELECT pg_advisory_unlock(125)';
  CREATE ROLE commit_usage; CREATE ROLE commit_nothing;
  GRANT USAGE ON SCHEMA ringfence TO commit_usage;
  GRANT ALL ON notes TO commit_usage, commit_nothing`;
const ATOMIC = { route: { atomic: true } };
const ignore = () => {};

async function commit(client, ...query) {
  await client.query("BEGIN");
  await client.query(...query);
  await client.query("COMMIT");
}

const update = (db, id) => withClient(db, (client) => commit(client, UPDATE, [id, "agent"]));

export default function commitChecks() {
  before(async () => (await notesPool()).query(SETUP));

  test("a stale handler stops at its commit", (t) => assertStopsAtCommit(t, {}, update));
  test("an `atomic` handler stops there too", (t) => assertStopsAtCommit(t, ATOMIC, update));

  test(`a stale handler stops at a statement that would commit`, (t) =>
    assertStopsAtCommit(t, {}, (db, id) => db.query(UPDATE, [id, "agent"])));

  test("a write inside a query is checked too", (t) =>
    assertStopsAtCommit(t, {}, (db, id) =>
      db.query(`WITH saved AS (${UPDATE} RETURNING id) SELECT FROM saved`, [id, "agent"]),
    ));

  test("a handler that catches the rejection of a statement can read, but not write", async (t) => {
    let reads = 0;
    await assertStopsAtCommit(t, {}, async (db, id) => {
      await db.query(UPDATE, [id, "agent"]).catch(ignore);
      reads += (await db.query("SELECT 'update'")).rowCount;
      await db.query("INSERT INTO notes VALUES ($1, 'new')", [`${id}-new`]);
    });
    assert.equal(reads, 2);
  });

  test("Drizzle stops at its commit", (t) =>
    assertStopsAtCommit(t, { open: (pool) => drizzle(pool) }, (db, id) =>
      db.transaction((tx) => tx.execute(`UPDATE notes SET text = 'agent' WHERE id = '${id}'`)),
    ));

  test("a commit is checked while another transaction is open", (t) =>
    assertStopsAtCommit(t, ATOMIC, (db, id, removeFile) =>
      withClient(db, async (other) => {
        await other.query("BEGIN");
        await update(db, id);
        removeFile();
        await other.query("COMMIT");
      }),
    ));

  test("a handler that catches the rejection cannot commit again", async (t) => {
    await assertStopsAtCommit(t, {}, (db, id) =>
      withClient(db, async (client) => {
        await client.query("SELECT pg_advisory_lock(125)");
        await commit(client, UPDATE, [id, "agent"]).catch(ignore);
        // As after any failed commit, the connection is usable.
        await client.query("SELECT release_lock()");
        await commit(client, "SELECT");
      }),
    );
    const { rowCount } = await (await notesPool()).query("SELECT FROM pg_locks WHERE objid = 125");
    assert.equal(rowCount, 0);
  });

  for (const role of ["commit_usage", "commit_nothing"]) {
    test(`the check runs under the guard's role, and not under ${role}`, (t) =>
      assertStopsAtCommit(t, {}, (db, id) =>
        withClient(db, async (client) => {
          await client.query(`SET ROLE ${role}`);
          await commit(client, UPDATE, [id, "agent"]);
          assert.equal((await client.query("SELECT current_user")).rows[0].current_user, role);
          await client.query("RESET ROLE");
        }),
      ));
  }

  test("an `atomic` handler that commits each row takes 64 locks", async (t) => {
    const work = (db, id) =>
      withClient(db, async (client) => {
        const locks = async () => (await client.query(LOCKS)).rows[0].count;
        const before = await locks();
        for (let row = 1; row <= 100; row++) await commit(client, UPDATE, [`${id}-${row}`, "agent"]);
        return { locks: (await locks()) - before };
      });
    const route = { positions: true, versioned: false, atomic: true };
    const { edit, id, lease, path, send, sql } = await serveHandler(t, work, { route });
    await sql("INSERT INTO notes SELECT $1 || '-' || generate_series(1, 100)", id);

    const position = (await send("GET", path, lease())).headers[POSITION];
    const { result, json } = await edit("agent", {}, { ...lease("note/**"), [POSITION]: position });
    assert.deepEqual([result, json], ["200 created", { locks: 64 }]);
  });
}
