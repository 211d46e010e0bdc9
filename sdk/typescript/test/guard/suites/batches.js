// The statements that share a round trip, and their failures.
import assert from "node:assert/strict";
import { test } from "node:test";
import { EXPRESS, FRAMEWORKS } from "../support/frameworks.js";
import { APPEND, UPDATE, notesPool, serveHandler, serveNotes } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { countingPool } from "../support/proxy.js";
import { CREATE, newKey, saveThen, serve } from "../support/service.js";

function wrap(db) {
  const query = db.query.bind(db);
  db.query = (sql, ...rest) => (sql.submit ? assert.fail("a custom query") : query(sql, ...rest));
}

const POOLS = {
  "a client with a timeout": () => postgres.connect({ query_timeout: 60_000 }),
  "a wrapped client": () => postgres.connect().on("connect", wrap),
  "a client in pipeline mode": () => postgres.connect({ pipeline: true }),
};

const POSITION = "ringfence-read-position";

/** Serves a route with positions and receipts, whose first write has been made. */
async function serveCounted(t, framework, work) {
  const { pool, count } = await countingPool(t, await notesPool());
  const route = { positions: true, versioned: false };
  function setup(routes, handler, app) {
    const read = "SELECT text FROM notes LEFT JOIN comments ON note = notes.id WHERE notes.id = $1";
    app.get(
      "/whole/:id",
      handler(async (id, _body, db) => (await db.query(read, [id])).rows[0]),
    );
    routes.etag("/whole/:id", "note/{id}", { direct: true });
  }
  const service = await serveNotes(t, { framework, pool, route, work, setup });
  const read = () => service.send("GET", `/whole/${service.id}`, service.lease());
  const position = async () => ({ [POSITION]: (await read()).headers[POSITION] });
  await service.agent(await position());
  service.guard.engine.settings.hasReceipts = true;
  const takeReceipts = async () => (await service.sql("DELETE FROM ringfence.outbox RETURNING body")).rows;
  t.after(takeReceipts);
  return { ...service, count, position, read, takeReceipts };
}

export default function batches() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a write takes three round trips, and a direct read one more than its handler`, async (t) => {
      const { agent, count, id, position, read, takeReceipts } = await serveCounted(t, framework);
      const direct = await count(read);
      assert.deepEqual([direct.trips, direct.statements], [2, 2]);
      assert.ok(direct.headers[POSITION].includes(`note/${id};${direct.headers["ringfence-version"]}=`));

      const headers = await position();
      const { result, trips, statements } = await count(() => agent(headers, { text: "b" }));
      assert.deepEqual([result, trips, statements], ["200 created", 3, 8]);
      const receipts = (await takeReceipts()).map(({ body }) => JSON.parse(body).changes[0].resource);
      assert.deepEqual(receipts, [`note/${id}`]);
    });
  }

  test("each further statement of a handler takes one round trip, and a replay takes two in all", async (t) => {
    const { agent, count, position } = await serveCounted(t, EXPRESS, async (id, _body, db) => {
      await db.query("SELECT 1");
      await db.query(UPDATE, [id, "b"]);
      await db.query({ text: APPEND, values: [id], name: "append" });
      return (await db.query({ text: "SELECT text FROM notes WHERE id = $1", rowMode: "array" }, [id])).rows;
    });
    const headers = { ...(await position()), ...newKey() };
    const [first, second] = [await count(() => agent(headers)), await count(() => agent(headers))];
    assert.deepEqual([first.json, first.trips], [[["b!"]], 6]);
    assert.deepEqual([second.result, second.trips], ["200 replayed", 2]);
  });

  test("a write with its own version takes three round trips, and its record is written once", async (t) => {
    const { pool, count } = await countingPool(t, postgres.pool);
    const handler = async (write) => {
      const records = "SELECT FROM ringfence.operations WHERE resource = $1";
      return { body: (await write.db.query(records, [write.resource])).rowCount };
    };
    const { guard, put, issuer } = await serve(t, { pool, handler, route: { versioned: false } });
    assert.equal((await put({})).json, 0);
    guard.engine.settings.hasReceipts = true;
    const { json, trips } = await count(() => put({}));
    assert.deepEqual([json, trips], [1, 3]);
    const receipts = "DELETE FROM ringfence.outbox WHERE cluster = $1";
    assert.equal((await pool.query(receipts, [issuer.jwks.cluster])).rowCount, 1);
  });

  test("a handler keeps a role that a function has set, although the checks need the guard's", async (t) => {
    const pool = await notesPool();
    await pool.query(`CREATE ROLE writer_of_notes; GRANT SELECT, UPDATE ON notes TO writer_of_notes;
      CREATE FUNCTION become_writer() RETURNS text LANGUAGE sql AS $$ SELECT set_config('role', 'writer_of_notes', true) $$`);
    const { edit } = await serveHandler(t, async (db, id) => {
      await db.query(`${APPEND} RETURNING become_writer()`, [id]);
      const [, { rows }] = await Promise.all([db.query(APPEND, [id]), db.query("SELECT current_user")]);
      const last = await db.query(`${APPEND} RETURNING current_user`, [id]);
      return [...rows, ...last.rows].map((row) => row.current_user);
    });
    const { outcome, json } = await edit("agent");
    assert.deepEqual([outcome, json], ["200 created: a!!!", ["writer_of_notes", "writer_of_notes"]]);
  });

  test("a statement that fails beside the guard's fails alone, also as the first", async (t) => {
    const fail = (message) => () => assert.fail(message);
    const statements = (id) => [
      ["INSERT INTO notes VALUES ($1, 'twin')", [id]],
      [UPDATE, [id, { toPostgres: fail("value") }]],
      [{ text: `${APPEND} RETURNING text`, types: { getTypeParser: () => fail("parser") } }, [id]],
      ["UPDATE notes SET"],
    ];
    const { edit } = await serveHandler(t, async (db, id) => {
      const errors = [];
      for (const statement of statements(id)) {
        errors.push(
          await db
            .query(...statement)
            .catch(({ code, message }) => (code === "ERR_ASSERTION" ? message : code)),
        );
        await db.query(APPEND, [id]);
      }
      return errors;
    });
    const { outcome, json } = await edit("agent");
    assert.deepEqual([outcome, json], ["200 created: a!!!!", ["23505", "value", "parser", "42601"]]);
  });

  for (const [name, connect] of Object.entries(POOLS)) {
    test(`${name} commits only with the record, and keeps the fence`, async (t) => {
      let sql;
      const handler = saveThen(async (write) => void (await write.db.query(sql).catch(() => {})));
      const { issuer, result, row } = await serve(t, { pool: connect(), handler });
      const headers = { ...CREATE, ...newKey(), ...issuer.grant(6) };
      await result({ "if-match": '"9"' });
      for (sql of ["SELECT 1 / 0", "SET LOCAL transaction_read_only = on"]) {
        assert.deepEqual([await result(headers), await row()], ["500 unhandled", undefined]);
        assert.equal(await result(CREATE), "409 stale_fence");
      }
      sql = "CLOSE ALL; SET LOCAL ROLE pg_monitor";
      assert.deepEqual([await result(headers), await result(headers)], ["200 created", "200 replayed"]);
    });
  }

  for (const [name, fail] of [
    ["a lost connection", (connection) => connection.emit("error", new Error("Connection terminated"))],
    [
      "a pooler's error",
      (connection) => connection.emit("errorMessage", Object.assign(new Error("crashed"), { code: "08P01" })),
    ],
  ]) {
    test(`${name} after the record was sent with its commit is uncertain`, async (t) => {
      const handler = saveThen(({ db: { connection } }) => {
        connection.stream.removeAllListeners("data").once("data", () => fail(connection));
      });
      const { result } = await serve(t, { pool: postgres.connect(), handler });
      const headers = { ...CREATE, ...newKey() };
      assert.deepEqual(
        [await result(headers), await result(headers)],
        ["503 outcome_uncertain", "200 replayed"],
      );
    });
  }
}
