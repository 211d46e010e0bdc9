// Handlers that write nothing in the guard's transaction, and may have written past it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { notesPool, serveHandler, serveNotes } from "../support/notes.js";
import { POSITION } from "../support/products.js";
import { PREVIEW, newKey } from "../support/service.js";

const APPEND = "UPDATE notes SET text = text || '!' WHERE id = $1";

/** The handler runs `sql` in the transaction, after the note has changed outside it. */
async function serveEscape(t, sql, route) {
  const pool = await notesPool();
  const work = async (db, id) => {
    await db.query("SELECT FROM notes");
    await pool.query(APPEND, [id]);
    await db.query(sql.replace("ID", `'${id}'`));
  };
  return serveHandler(t, work, { route });
}

export default function escapes() {
  for (const versioned of [true, false]) {
    test(`a write through the pool after a read is unknown, with versioned: ${versioned}`, async (t) => {
      const { edit, guard } = await serveEscape(t, "SELECT", { versioned });
      const key = newKey();
      for (const headers of [key, key]) {
        assert.equal((await edit("agent", {}, headers)).outcome, "409 outcome_unknown: a!");
      }
      assert.ok((await guard.unknown()).some((each) => each.key === key["idempotency-key"]));
      assert.equal((await edit("agent")).outcome, "409 outcome_unknown: a!!", "only the key is blocked");
    });
  }

  test("a handler that saves nothing while a person edits needs `positions`", async (t) => {
    const unknown = await (await serveEscape(t, "SELECT")).edit("agent");
    assert.equal(unknown.outcome, "409 outcome_unknown: a!");
    assert.match(unknown.json.detail, /`positions: true`/);

    const edits = [(id) => service.sql(APPEND, id)];
    const work = async (db, id) => void (await db.query("SELECT FROM notes"), await edits.pop()?.(id));
    const service = await serveHandler(t, work, { route: { positions: true } });
    const { lease, path, send } = service;
    const read = async () => (await send("GET", path, lease())).headers["ringfence-read-position"];
    const save = async (position) =>
      (await send("POST", path, { ...lease(), "ringfence-read-position": position }, {})).result;

    const old = await read();
    assert.deepEqual([await save(old), await save(old)], ["503 busy", "412 stale_version"]);
    assert.equal(await save(await read()), "200 created");
  });

  test("with `positions`, a handler that forgets `guard.db` is unknown, and writes once", async (t) => {
    const pool = await notesPool();
    const work = async (_db, id) => void (await pool.query(APPEND, [id]));
    const route = { positions: true };
    const { id, lease, path, send, text } = await serveHandler(t, work, { route });
    const key = newKey();
    for (let attempt = 0; attempt < 2; attempt++) {
      const position = (await send("GET", path, lease())).headers[POSITION];
      const { result, json } = await send("POST", path, { ...lease(), ...key, [POSITION]: position }, {});
      assert.deepEqual([result, await text(id)], ["409 outcome_unknown", "a!"]);
      assert.doesNotMatch(json.detail, /`positions: true`/);
    }
  });

  test("a preview reports a write through the pool", async (t) => {
    const { edit } = await serveEscape(t, "SELECT", { previews: true });
    assert.match((await edit("agent", {}, PREVIEW)).json.detail, /`guard.db`/);
  });

  for (const [name, sql] of Object.entries({
    "a write that matches no row": "UPDATE notes SET text = 'b' WHERE id = ID AND text = 'a'",
    "a write inside a query": "WITH x AS (UPDATE notes SET text = 'b' WHERE id = ID) SELECT",
  })) {
    test(`another writer's change is a conflict after ${name}`, async (t) => {
      const { edit } = await serveEscape(t, sql);
      assert.equal((await edit("agent")).outcome, "412 stale_version: a!");
    });
  }

  test(`a handler that sends no statement succeeds`, async (t) => {
    const { edit } = await serveHandler(t, async () => {}, { route: { previews: true } });
    const key = newKey();
    assert.equal((await edit("agent", {}, PREVIEW)).json.refused, null);
    assert.equal((await edit("agent", {}, key)).outcome, "200 created: a");
    assert.equal((await edit("agent", {}, key)).outcome, "200 replayed: a");
  });

  test("without a row to compare, a handler that sends no statement is unknown", async (t) => {
    const options = { resource: "notes/new", action: "create", protected: true, creates: true };
    const setup = (routes, handler) =>
      routes.post(
        "/notes",
        options,
        handler(async () => {}),
      );
    const { lease, send } = await serveNotes(t, { setup });
    assert.equal((await send("POST", "/notes", lease("notes/new"), {})).result, "409 outcome_unknown");
  });
}
