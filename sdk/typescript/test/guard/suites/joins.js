// The statements of an ordinary handler run in the guard's transaction, and those of other requests do not.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { until } from "../../support/wait.js";
import { EDIT, UPDATE, notesPool, serveNotes } from "../support/notes.js";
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
async function attempt(t, work, options) {
  const { agent, etag, id, text } = await serveNotes(t, { work, ...options });
  const response = await agent(await etag());
  return { ...response, outcome: `${response.result}: ${await text(id)}` };
}

export default function joins() {
  const ways = {
    "the guard's pool with one connection": (_, values, pool) => pool.query(UPDATE, values),
    "another pool": async (t, values) => (await newPool(t)).query({ text: UPDATE, values }),
    "a client with a callback": (t, values) =>
      newClient(t).then((client) => new Promise((done) => client.query(UPDATE, values, done))),
    "a query object": async (t, values) =>
      once((await newClient(t)).query(new pg.Query(UPDATE, values)), "end"),
    "a statement that is not awaited": async (_, values, pool) => void pool.query(UPDATE, values),
  };
  for (const [name, update] of Object.entries(ways)) {
    test(`${name} commits and rolls back with the write`, async (t) => {
      const pool = await newPool(t, { max: 1 });
      const work = async (id) => void (await update(t, [id, "b"], pool));
      assert.equal((await attempt(t, work, { pool })).outcome, "200 created: b");
      assert.equal((await attempt(t, (id) => work(id).then(fail), { pool })).outcome, "500 unhandled: a");
    });
  }

  test("a person who gets a connection from an agent's handler stays outside its transaction", async (t) => {
    const pool = await newPool(t, { max: 1 });
    const { agent, etag, id, person, text } = await serveNotes(t, {
      async work(id, body) {
        if (body.text === "person") return void (await pool.query(UPDATE, [id, body.text]));
        const client = await pool.connect();
        const edit = person();
        await until("the person waits", () => pool.waitingCount > 0);
        client.release();
        await edit.then(fail);
      },
    });
    assert.deepEqual([(await agent(await etag())).result, await text(id)], ["500 unhandled", "person"]);
  });

  test("a client keeps its settings and parsers, and they do not stay on the guard's connection", async (t) => {
    const show =
      "SELECT current_setting('search_path') || ' ' || current_setting('TimeZone') AS value, 1 AS one";
    const pool = await newPool(t, { max: 1 });
    const before = (await pool.query(show)).rows;
    const client = await newClient(t, {
      options: "-c search_path=other",
      types: { getTypeParser: () => String },
    });
    const work = async () => {
      await client.query("SET SESSION application_name = '; set x'; SET TIME ZONE 'Asia/Tokyo'");
      return [(await client.query(show)).rows, (await pool.query(show)).rows];
    };
    const own = [{ value: "other Asia/Tokyo", one: "1" }];
    assert.deepEqual((await attempt(t, work, { pool })).json, [own, before]);
    assert.deepEqual([(await client.query(show)).rows, (await pool.query(show)).rows], [own, before]);
  });

  test("a client's statements never have the tenant of another request", async (t) => {
    const set = (db, tenant) => db.query("SELECT set_config($1, $2, false)", ["shop.tenant", tenant]);
    const show = async (db) =>
      (await db.query("SELECT current_setting('shop.tenant', true) AS name")).rows[0].name;
    const [pool, client, plain] = [await newPool(t, { max: 1 }), await newClient(t), await newClient(t)];
    const { agent, etag } = await serveNotes(t, {
      pool,
      async work() {
        const seen = [await show(client), await show(plain)];
        await set(client, "changed");
        await client.query("BEGIN").then(() => client.query("ROLLBACK"));
        return [...seen, await show(client), await show(plain), await show(client)];
      },
    });
    await Promise.all([set(pool, "other"), set(client, "own")]);
    assert.deepEqual((await agent(await etag())).json, ["own", "", "changed", "", "changed"]);
    assert.deepEqual([await show(pool), await show(client)], ["other", "changed"]);
  });

  test("a client keeps a tenant that only stored functions name", async (t) => {
    const [pool, client] = [await newPool(t), await newClient(t)];
    await client.query(`DO $$ BEGIN EXECUTE format('
      CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $f$ SELECT set_config(%1$L, ''own'', false) $f$;
      CREATE FUNCTION tenant() RETURNS text LANGUAGE sql AS $f$ SELECT current_setting(%1$L, true) $f$', 'stored.tenant');
      END $$; SELECT enter()`);
    const work = async () => (await client.query("SELECT tenant()")).rows[0];
    assert.deepEqual((await attempt(t, work, { pool })).json, { tenant: "own" });
  });

  test("a client with another role or an open transaction fails the write", async (t) => {
    const client = await newClient(t);
    const work = (id) => client.query(UPDATE, [id, "b"]).catch(() => {});
    await client.query("SET ROLE pg_monitor");
    assert.match((await attempt(t, work)).json.detail, /same role/);
    await client.query("RESET ROLE; BEGIN");
    assert.match((await attempt(t, work)).json.detail, /began before/);
  });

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

  test("a handler's commits need `commits`, and are durable only with the guard's", async (t) => {
    const client = await newClient(t);
    const work = async (id) => {
      for (const [text, end] of Object.entries({ kept: "COMMIT", undone: "ROLLBACK" })) {
        await client.query("BEGIN");
        await client.query(UPDATE, [id, text]);
        await client.query(end);
      }
      await client.query("ROLLBACK");
    };
    const route = { commits: true };
    assert.match((await attempt(t, work)).json.detail, /`commits: true`/);
    assert.equal((await attempt(t, work, { route })).outcome, "200 created: kept");
    assert.equal((await attempt(t, (id) => work(id).then(fail), { route })).outcome, "500 unhandled: a");
  });

  test("a later task of the handler can write only after a commit", async (t) => {
    const tasks = [];
    const setup = (routes) =>
      routes.post("/notes/:id", EDIT, async (req, res) => {
        await sql(UPDATE, id, "b");
        tasks.push(
          once(res, "finish")
            .then(() => sql("UPDATE notes SET text = text || '!' WHERE id = $1", id))
            .catch(() => {}),
        );
        res.status(req.body.status).json({});
      });
    const { etag, id, lease, path, send, sql, text } = await serveNotes(t, { setup });
    const headers = { ...lease(), ...(await etag()) };
    const post = (status) =>
      send("POST", path, headers, { status })
        .then(() => Promise.all(tasks))
        .then(() => text(id));
    assert.deepEqual([await post(400), await post(200), await post(200)], ["a", "b!", "b!"]);
  });

  test("an Express handler cannot pass the request on", async (t) => {
    const setup = (routes) =>
      routes.post("/notes/:id", EDIT, (_req, _res, next) => sql(UPDATE, id, "b").then(() => next()));
    const { etag, id, lease, path, send, sql, text } = await serveNotes(t, { setup });
    assert.match((await send("POST", path, { ...lease(), ...(await etag()) })).json.detail, /`next\(\)`/);
    assert.equal(await text(id), "a");
  });

  test("the agent yields to a person's lock, even if the handler replaces the error", async (t) => {
    const { agent, etag, id, sql } = await serveNotes(t, { work: (id) => sql(UPDATE, id, "b").catch(fail) });
    await (await newClient(t)).query(`BEGIN; SELECT FROM notes WHERE id = '${id}' FOR UPDATE`);
    assert.equal((await agent(await etag())).result, "503 busy");
  });

  test("a caught lock timeout fails the write, but a caught NOWAIT does not", async (t) => {
    const [person, client] = [await newClient(t), await newClient(t)];
    const catching = (query) => async (id) => {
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
    const pool = await newPool(t, { idle_in_transaction_session_timeout: 1000 });
    const work = (id) => pool.query(UPDATE, [id, "b"]).then(() => sleep(1500));
    assert.equal((await attempt(t, work, { pool })).outcome, "503 busy: a");
    assert.equal(
      (await attempt(t, work, { pool, route: { idleTimeoutMs: 60_000 } })).outcome,
      "200 created: b",
    );
  });
}
