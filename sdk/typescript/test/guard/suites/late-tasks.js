// Tasks, such as delayed listeners, that use a handler's database after its write has ended.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { UPDATE, notesPool, serveHandler } from "../support/notes.js";

const READ = "SELECT text FROM notes WHERE id = $1";

/** Serves a handler that writes and then fails on request. `later(task)` calls `task(db)` in its context. */
async function serveListener(t, options) {
  let resume;
  const service = await serveHandler(
    t,
    async (db, id, { fails }) => {
      resume = AsyncResource.bind((task) => task(db));
      await (db.$client ?? db).query(UPDATE, [id, "b"]);
      if (fails) throw new Error("no");
    },
    { route: { atomic: true }, ...options },
  );
  return { ...service, later: (task) => resume(task) };
}

async function inTransaction(db, work) {
  const client = await db.connect();
  try {
    await client.query("BEGIN");
    return await work(client);
  } finally {
    await client.query("COMMIT").finally(() => client.release());
  }
}

export default function lateTasks() {
  test(`after a rejected write, a task can read but not write`, async (t) => {
    const { edit, id, later, text } = await serveListener(t);
    assert.equal((await edit("agent", { fails: true })).outcome, "500 unhandled: a");

    const read = async (db) => (await db.query(READ, [id])).rows[0].text;
    assert.equal(await later(read), "a");
    assert.deepEqual(await later((db) => inTransaction(db, (tx) => Promise.all([read(tx), read(tx)]))), [
      "a",
      "a",
    ]);

    const update = `UPDATE notes SET text = 'late' WHERE id = '${id}'`;
    for (const sql of [
      update,
      `WITH x AS (${update}) SELECT`,
      `DO $$ BEGIN ${update}; END $$`,
      `COMMIT; ${update}`,
    ]) {
      await assert.rejects(
        later((db) => db.query(sql)),
        /not committed/,
        sql,
      );
      await assert.rejects(
        later((db) => inTransaction(db, (tx) => tx.query(sql))),
        /not committed/,
        sql,
      );
    }
    assert.equal(await text(id), "a");
    assert.equal((await edit("person")).outcome, "200 plain: b");
  });

  test("a task leaves a transaction that it has not begun as it is", async (t) => {
    const usual = await (await notesPool()).connect();
    t.after(() => usual.release());
    const { edit, id, later, text } = await serveListener(t, { usual, prepare() {} });
    await edit("agent", { fails: true });

    await usual.query("BEGIN");
    await usual.query(UPDATE, [id, "person"]);
    await assert.rejects(
      later((db) => db.query(READ, [id])),
      /not committed/,
    );
    await usual.query("COMMIT");
    assert.equal(await text(id), "person");
  });

  test("a task reads through an ORM with the settings of `prepare`, and never writes", async (t) => {
    const prepare = (db) => db.query("SELECT set_config('app.tenant', 'acme', true)");
    const { edit, later } = await serveListener(t, { prepare, open: (pool) => drizzle(pool) });
    for (const fails of [true, false]) {
      await edit("agent", { fails });
      const { rows } = await later((db) => db.execute("SELECT current_setting('app.tenant') AS tenant"));
      assert.deepEqual(rows, [{ tenant: "acme" }]);
      await assert.rejects(
        later((db) => db.$client.query("DELETE FROM notes")),
        fails ? /not committed/ : /again/,
      );
    }
  });
}
