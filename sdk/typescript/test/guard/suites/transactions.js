import assert from "node:assert/strict";
import { test } from "node:test";
import { FinalRejection, Rejection } from "ringfence/guard";
import { inTransaction } from "../../../dist/guard/database/transactions.js";
import { until } from "../../support/wait.js";
import { postgres } from "../support/postgres.js";
import { CREATE, PREVIEW, newKey, save, saveThen, serve } from "../support/service.js";

const throws = (error) => () => Promise.reject(error);
const runs = (sql) => async (write, id) => void (await write.db.query(sql, sql.includes("$1") ? [id] : []));

async function loseConnection(write) {
  const ended = new Promise((resolve) => write.db.once("end", resolve));
  await postgres.pool.query("SELECT pg_terminate_backend($1)", [write.db.processID]);
  await ended;
}

const FAILURES = [
  ["a rejection", throws(new Rejection("invariant_violated", "no")), "422 invariant_violated"],
  ["a thrown `undefined`", throws(undefined), "500 unhandled"],
  ["an SQL error", runs("SELECT 1 / 0"), "500 unhandled"],
  ["a timeout", runs("SET LOCAL statement_timeout = 200; SELECT pg_sleep(60)"), "503 busy"],
  ["a body that JSON cannot express", () => ({ body: new Map([[1, 2]]) }), "500 unhandled"],
  ["an invalid response header", () => ({ headers: { location: "a\nb" } }), "500 unhandled"],
  ["a swallowed commit", (write) => write.db.query("END").catch(() => {}), "500 unhandled"],
  ["a rollback in a script", runs("ROLLBACK; INSERT INTO items VALUES ('script', 1)"), "500 unhandled"],
  ["a transaction left open", runs("BEGIN"), "500 unhandled"],
  ["a stricter isolation level", runs("BEGIN ISOLATION LEVEL SERIALIZABLE"), "500 unhandled"],
  ["a closed client", (write) => write.db.end(), "500 unhandled"],
  ["a failed commit", runs("UPDATE items SET parent = 'missing' WHERE id = $1"), "500 internal"],
  ["a lost connection", loseConnection, "503 busy"],
];

export default function transactions() {
  for (const [name, fail, expected] of FAILURES) {
    test(`${name} undoes the write, keeps the fence and frees the key`, async (t) => {
      let handler = saveThen(fail);
      const { issuer, result, row } = await serve(t, { handler: (...args) => handler(...args) });
      const headers = { ...CREATE, ...newKey() };
      assert.equal(await result(headers), expected);
      assert.equal(await row(), undefined);
      handler = save;
      assert.equal(await result({ ...CREATE, ...issuer.grant(4) }), "409 stale_fence");
      assert.equal(await result(headers), "200 created");
    });
  }

  test("a refusal by the guard keeps the fence", async (t) => {
    const { issuer, result } = await serve(t);
    const grant = issuer.grant(6, { scopes: [{ s: "item/**", m: "x", apr: ["*"] }] });
    assert.equal(await result({ ...CREATE, ...grant }), "409 approval_required");
    assert.equal(await result(CREATE), "409 stale_fence");
  });

  test("a stale version names the changed fields and keeps the fence", async (t) => {
    const { issuer, put, result } = await serve(t, { route: { conflicts: "owner" } });
    await put(CREATE);
    await put({ "if-match": '"1"' });
    const { json } = await put({ "if-match": '"1"', ...issuer.grant(6) });
    assert.deepEqual([json.current_etag, json.changed_fields, json.resolver], ['"2"', ["value"], "owner"]);
    assert.equal(await result({ "if-match": '"2"' }), "409 stale_fence");
  });

  test("a final rejection is replayed", async (t) => {
    const { put, row } = await serve(t, { handler: saveThen(throws(new FinalRejection("forbidden", "no"))) });
    const headers = { ...CREATE, ...newKey() };
    for (const replayed of ["false", "true"]) {
      const response = await put(headers);
      assert.deepEqual(
        [response.result, response.headers["idempotency-replayed"]],
        ["403 forbidden", replayed],
      );
    }
    assert.equal(await row(), undefined);
  });

  test("a task that outlives its handler cannot write", async (t) => {
    let late;
    const handler = (write, command, req) => {
      late = write.db.query("SELECT").then(() => save(write, command, req));
      return Promise.all([late, Promise.reject(new Rejection("forbidden", "no"))]);
    };
    const { result, row } = await serve(t, { handler });
    assert.equal(await result(CREATE), "403 forbidden");
    await assert.rejects(late, /has ended/);
    assert.equal(await row(), undefined);
  });

  test("a handler must check the version", async (t) => {
    const forgetful = await serve(t, { handler: () => ({}) });
    assert.match((await forgetful.put(CREATE)).json.detail, /did not check the version/);
    const handler = async (write) => {
      write.checkVersion((await write.db.query("SELECT 9007199254740993 AS version")).rows[0].version);
      return {};
    };
    const { result } = await serve(t, { handler });
    assert.equal(await result(CREATE), "412 stale_version");
    assert.equal(await result({ "if-match": '"9007199254740992"' }), "412 stale_version");
    assert.equal(await result({ "if-match": '"9007199254740993"' }), "204 created");
  });

  test("a write waits for the Python guard's lock, and keeps its fence if it times out", async (t) => {
    const { id, issuer, result } = await serve(t, { pool: postgres.connect({ lock_timeout: 100 }) });
    await inTransaction(postgres.pool, async (db) => {
      const lock = `ringfence.resource default item/${id}`;
      await db.query("SELECT pg_advisory_xact_lock(hashtextextended($1, 0))", [lock]);
      assert.equal(await result(CREATE), "503 busy");
    });
    assert.equal(await result({ ...CREATE, ...issuer.grant(4) }), "409 stale_fence");
  });

  for (const [name, wrap] of [
    ["client", (db) => db],
    [
      "wrapped client",
      (db) => new Proxy(db, { get: (_, key) => (key === "query" ? (...all) => db.query(...all) : db[key]) }),
    ],
  ]) {
    test(`a handler cannot end the transaction through its helper's ${name}`, async (t) => {
      let script;
      const transaction = (work, req) => inTransaction(postgres.pool, (db) => work((req.db = wrap(db))));
      const handler = saveThen(async (_, __, req) => void (await req.db.query(script).catch(() => {})));
      const { id, put, result, row } = await serve(t, { route: { transaction }, handler });
      for (script of [
        `ROLLBACK; INSERT INTO items VALUES ('${id}', 1)`,
        { text: "SELECT; ABORT AND CHAIN" },
        "END",
      ]) {
        const { json } = await put(CREATE);
        assert.equal(await row(), undefined);
        assert.match(json.detail, /tried to end/);
      }
      script = "SAVEPOINT a; SELECT 'ROLLBACK'; ROLLBACK WORK TO a";
      assert.equal(await result(CREATE), "200 created");
    });
  }

  test("a route with `alone` can read the version on another connection", async (t) => {
    const handler = async (write) =>
      write.checkVersion((await postgres.pool.query("SELECT 1 AS v")).rows[0].v) ?? {};
    const { result } = await serve(t, { route: { alone: true }, handler });
    assert.equal(await result({ "if-match": '"1"' }), "204 created");
  });

  test("a preview stores no row, key or fence", async (t) => {
    const { issuer, put, result } = await serve(t);
    const headers = { ...CREATE, ...newKey() };
    const { json } = await put({ ...headers, ...PREVIEW, ...issuer.grant(6, { authority: "propose" }) });
    assert.deepEqual([json.command, json.refused], [{ value: "a" }, null]);
    assert.equal(await result(headers), "200 created");
    const unstated = (await put(PREVIEW)).json;
    assert.deepEqual([unstated.version, unstated.refused.error], ["1", "precondition_required"]);
  });

  test("the application's transaction commits before the response", async (t) => {
    let sentBeforeCommit;
    const transaction = async (work, req) => {
      await inTransaction(postgres.pool, async (db) => {
        await db.query("SET LOCAL app.name = 'ana'");
        await work(db);
      });
      sentBeforeCommit = req.res.headersSent;
    };
    const handler = saveThen(runs("UPDATE items SET value = current_setting('app.name') WHERE id = $1"));
    const { result, row } = await serve(t, { route: { transaction }, handler });
    assert.equal(await result(CREATE), "200 created");
    assert.deepEqual([sentBeforeCommit, (await row()).value], [false, "ana"]);
  });

  test("a transaction function that begins no transaction cannot write", async (t) => {
    const { result, row } = await serve(t, { route: { transaction: (work) => work(postgres.pool) } });
    assert.equal(await result(CREATE), "500 internal");
    assert.equal(await result({ ...CREATE, ...PREVIEW }), "500 internal");
    assert.equal(await row(), undefined);
  });

  for (const [name, handler, expected] of [
    ["a write", save, "503 outcome_uncertain"],
    ["a rejection", throws(new Rejection("forbidden", "no")), "403 forbidden"],
  ]) {
    test(`a transaction function that silently rolls back ${name} gives no success and keeps the fence`, async (t) => {
      const transaction = (work) =>
        inTransaction(postgres.pool, (db) => work(db).then(assert.fail)).catch(() => {});
      const { issuer, result } = await serve(t, { route: { transaction }, handler });
      assert.equal(await result(CREATE), expected);
      const fences = "SELECT exclusive FROM ringfence.marks WHERE cluster = $1";
      assert.deepEqual((await postgres.pool.query(fences, [issuer.jwks.cluster])).rows, [{ exclusive: "5" }]);
    });
  }

  test("an unacknowledged commit is uncertain, and a retry replays it", async (t) => {
    let calls = 0;
    const transaction = async (work) => {
      await inTransaction(postgres.pool, work);
      if (calls++ === 0) throw new Error("Connection terminated unexpectedly");
    };
    const { result } = await serve(t, { route: { transaction } });
    const headers = { ...CREATE, ...newKey() };
    assert.equal(await result(headers), "503 outcome_uncertain");
    assert.equal(await result(headers), "200 replayed");
  });

  test("a key stays used if its response is too large or retired", async (t) => {
    let now = Date.now();
    const { guard, result } = await serve(t, { maxResponseBytes: 13, clock: () => now });
    const [small, large] = [
      { ...CREATE, ...newKey() },
      { "if-match": '"1"', ...newKey() },
    ];
    assert.equal(await result(small), "200 created");
    assert.equal(await result(large, '{"value": "ab"}'), "200 created");
    assert.equal(await result(large, '{"value": "ab"}'), "422 answer_too_large");
    assert.equal(await guard.retire(), 0);
    now += 2 * guard.retentionMs;
    assert.equal(await guard.retire(), 1);
    assert.equal(await result(small), "422 key_retired");
  });

  test("old responses are evicted in the background", async (t) => {
    const { result } = await serve(t, { retentionMs: 1 });
    const key = newKey();
    assert.equal(await result({ ...CREATE, ...key }), "200 created");
    const stored = "SELECT FROM ringfence.operations WHERE key = $1 AND body IS NOT NULL";
    const isEvicted = async () => (await postgres.pool.query(stored, Object.values(key))).rowCount === 0;
    await until("the response is evicted", isEvicted);
  });
}
