// The statements of an ordinary handler run in the guard's transaction.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import pg from "pg";
import { Rejection } from "ringfence/guard";
import { APPEND, EDIT, UPDATE, notesPool, serveNotes, withClient } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { newKey } from "../support/service.js";

const fail = () => Promise.reject(new Error("no"));

async function newPool(t, settings) {
  const pool = new pg.Pool({ ...(await notesPool()).options, ...settings }).on("error", () => {});
  t.after(() => pool.end());
  return pool;
}

async function newClient(t, settings) {
  const client = new pg.Client({ ...(await notesPool()).options, ...settings });
  await client.connect();
  t.after(() => client.end());
  return client;
}

/** Sends one write to a handler, and returns the response and the note's text. */
async function writeOnce(t, work, options) {
  const { agent, etag, id, text } = await serveNotes(t, { work, ...options });
  const response = await agent(await etag());
  return { ...response, outcome: `${response.result}: ${await text(id)}` };
}

export default function joins() {
  const ways = {
    "a pool with one connection": (db, values) => db.query(UPDATE, values),
    "a client with a callback": (db, values) =>
      new Promise((done) =>
        db.connect((_, client, release) => client.query(UPDATE, values, () => done(release()))),
      ),
    "a query object": (db, values) =>
      withClient(db, (client) => once(client.query(new pg.Query(UPDATE, values)), "end")),
    "a statement that is not awaited": async (db, values) => void db.query(UPDATE, values),
  };
  for (const [name, update] of Object.entries(ways)) {
    test(`${name} commits and rolls back with the write`, async (t) => {
      const pool = await newPool(t, { max: 1 });
      const work = async (id, _body, db) => void (await update(db, [id, "b"]));
      assert.equal((await writeOnce(t, work, { pool })).outcome, "200 created: b");
      const refused = (...call) => work(...call).then(() => Promise.reject(new Rejection("forbidden", "no")));
      assert.equal((await writeOnce(t, refused, { pool })).outcome, "403 forbidden: a");
    });
  }

  test("a handler that uses only another database stays there, and does not run again", async (t) => {
    const names = [];
    const work = async () =>
      void names.push((await postgres.pool.query("SELECT current_database() AS name")).rows[0].name);
    const { agent, etag } = await serveNotes(t, { work });
    const headers = { ...(await etag()), ...newKey() };
    assert.deepEqual(
      [(await agent(headers)).result, (await agent(headers)).result, names],
      ["200 created", "200 replayed", ["postgres"]],
    );
  });

  test("on an `atomic` route, a handler's commits are durable only with the guard's", async (t) => {
    const work = (id, _body, db) =>
      withClient(db, async (client) => {
        for (const [text, end] of Object.entries({ kept: "COMMIT", undone: "ROLLBACK" })) {
          await client.query("BEGIN");
          await client.query(UPDATE, [id, text]);
          await client.query(end);
        }
        await client.query("ROLLBACK");
      });
    const failing = (...call) => work(...call).then(fail);
    const route = { atomic: true };
    assert.equal((await writeOnce(t, failing)).outcome, "500 unhandled: kept");
    assert.equal((await writeOnce(t, work, { route })).outcome, "200 created: kept");
    assert.equal((await writeOnce(t, failing, { route })).outcome, "500 unhandled: a");
  });

  test("a later task of the handler can write only after a commit", async (t) => {
    const tasks = [];
    const setup = (routes) =>
      routes.post("/notes/:id", { ...EDIT, atomic: true }, async (req, res) => {
        const db = guard.db(req, await notesPool());
        await db.query(UPDATE, [id, "b"]);
        tasks.push(
          once(res, "finish")
            .then(() => db.query(APPEND, [id]))
            .catch(() => {}),
        );
        res.status(req.body.status).json({});
      });
    const { etag, guard, id, lease, path, send, text } = await serveNotes(t, { setup });
    const headers = { ...lease(), ...(await etag()) };
    const post = (status) =>
      send("POST", path, headers, { status })
        .then(() => Promise.all(tasks))
        .then(() => text(id));
    assert.deepEqual([await post(400), await post(200), await post(200)], ["a", "b!", "b!"]);
  });

  test("an Express handler cannot pass the request on", async (t) => {
    const pool = await notesPool();
    const handler = (req, _res, next) =>
      guard
        .db(req, pool)
        .query(UPDATE, [id, "b"])
        .then(() => next());
    const setup = (routes) => routes.post("/notes/:id", EDIT, handler);
    const { etag, guard, id, lease, path, send, text } = await serveNotes(t, { setup });
    assert.match((await send("POST", path, { ...lease(), ...(await etag()) })).json.detail, /`next\(\)`/);
    assert.equal(await text(id), "a");
  });

  test("the agent yields to a person's lock, even if the handler replaces the error", async (t) => {
    const { agent, etag, id, sql } = await serveNotes(t, { work: (id) => sql(UPDATE, id, "b").catch(fail) });
    await (await newClient(t)).query(`BEGIN; SELECT FROM notes WHERE id = '${id}' FOR UPDATE`);
    assert.equal((await agent(await etag())).result, "503 busy");
  });

  test("a caught lock timeout fails the write, but a caught NOWAIT does not", async (t) => {
    const person = await newClient(t);
    let client;
    const catching = (query) => async (id, _body, db) => {
      client = await db.connect();
      await client.query("BEGIN");
      await assert.rejects(query(id), { code: "55P03" });
      await client.query("ROLLBACK");
    };
    const lock = "SELECT FROM notes WHERE id = $1 FOR UPDATE";
    const results = [];
    for (const query of [
      (id) => client.query(lock, [id]),
      (id) => once(client.query(new pg.Query(lock, [id])), "end"),
      (id) => client.query(`${lock} NOWAIT`, [id]),
    ]) {
      const { agent, etag, id } = await serveNotes(t, { work: catching(query) });
      await person.query("BEGIN");
      await person.query(lock, [id]);
      results.push((await agent(await etag())).result);
      await person.query("ROLLBACK");
    }
    assert.deepEqual(results, ["503 busy", "503 busy", "200 created"]);
  });

  test("`idleTimeoutMs` replaces the database's limit", async (t) => {
    const pool = await newPool(t, { idle_in_transaction_session_timeout: 600_000 });
    const work = async (_id, _body, db) =>
      (await db.query("SELECT current_setting('idle_in_transaction_session_timeout') AS limit")).rows[0];
    const limitOf = async (route) => (await writeOnce(t, work, { pool, route })).json.limit;
    assert.deepEqual([await limitOf({}), await limitOf({ idleTimeoutMs: 60_000 })], ["10min", "1min"]);
  });
}
