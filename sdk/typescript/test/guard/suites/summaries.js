// The route option `summary`. tests/e2e/guard/protected_tables has the content of summaries, which the database makes.
import assert from "node:assert/strict";
import { test } from "node:test";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { FinalRejection, Guard, RouteTable } from "ringfence/guard";
import { inTransaction } from "../../../dist/guard/database/transactions.js";
import { SCRIPTS } from "../../../dist/guard/database/scripts.js";
import {
  DELETED,
  ROUTE,
  UNTOUCHED,
  assertDeletesOnceApproved,
  devicesPool,
  grant,
  remove,
  serveDevices,
} from "../support/devices.js";
import { FRAMEWORKS, HONO } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { PREVIEW, newKey } from "../support/service.js";

const ADD_PORT = "INSERT INTO ports (device) VALUES ($1)";
const RENAME = "UPDATE devices SET name = 'edge', secret = 'new' WHERE id = $1";
const running = (statement) => async (db, id) => void (await db.query(statement, [id]));

export default function summaries() {
  test("a summary needs a protected route without an effect", async (t) => {
    const table = new RouteTable((await serveDevices(t)).guard);
    const declare = (kind, options) => () => table[kind]("POST", "/:id", { ...ROUTE, ...options }, remove);
    assert.throws(declare("write", { summary: true, protected: undefined }), /add `protected: true`/);
    assert.throws(declare("effect", { summary: true, deadlineMs: 1000 }), /cannot undo an external effect/);
    assert.throws(declare("write", { summary: "yes" }), /wrong type/);
  });

  test("discovery has only the declarations that are set", async (t) => {
    const table = new RouteTable((await serveDevices(t)).guard);
    const covers = ["port/**", "rack/{id}/{to}", "file/{rest}"];
    const declared = { summary: true, furtherActions: ["large"], addActions: () => [], covers };
    table.write("POST", "/:id/*rest", { ...ROUTE, ...declared }, remove);
    table.write("PUT", "/:id", { ...ROUTE, summary: false, furtherActions: [], covers: [] }, remove);

    const [full, plain] = table.discovery().routes;
    const added = Object.entries(full).filter(([name]) => !(name in plain));
    assert.deepEqual(Object.fromEntries(added), {
      summary: true,
      further_actions: ["large"],
      covers: ["port/**", "rack/{id}/{command[to]}", "file/{rest}"],
    });
    assert.equal(table.openapi().paths["/{id}/{*rest}"].post["x-ringfence"].summary, true);
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a dry run commits only its fence, and the approved write lands once`, (t) =>
      assertDeletesOnceApproved(t, { framework }));
  }

  test("a held deletion is a further action", async (t) => {
    const { approve, id, send, state } = await serveDevices(t);
    const headers = grant({ held: ["other"], deletions: [{ s: "device/**", apr: true }] });
    for (const preview of [PREVIEW, {}]) {
      const { json } = await send({ ...headers, ...preview });
      assert.deepEqual([json.further_actions, json.covers], [["delete"], [`device/${id}`]]);
    }
    const approval = approve((await send(headers)).json);
    assert.deepEqual(
      [(await send({ ...headers, ...approval })).result, await state()],
      ["200 created", DELETED],
    );
  });

  test("a command gets no third approval after a column has failed twice", async (t) => {
    const work = running("UPDATE devices SET name = gen_random_uuid() WHERE id = $1");
    const { approve, send } = await serveDevices(t, { work });
    for (let round = 0; round < 2; round++) {
      const { result, json } = await send(approve((await send()).json));
      assert.deepEqual([result, json.columns], ["412 stale_version", ["public.devices.name"]]);
    }
    assert.equal((await send()).result, "403 action_not_permitted");
  });

  test("only the denied command gets no dry run", async (t) => {
    const { runs, send } = await serveDevices(t);
    const { fingerprint } = (await send(PREVIEW)).json;
    const { result, json } = await send({ "ringfence-denied": fingerprint });
    assert.deepEqual(
      [result, json.action, json.summary, runs()],
      ["409 approval_required", "edit", undefined, 1],
    );
    assert.ok((await send({ "ringfence-denied": "sha256:other" })).json.summary);
  });

  test("a dry run ends at the commit of a Drizzle transaction", (t) =>
    assertDeletesOnceApproved(t, {
      open: (pool) => drizzle(pool),
      work: (db, id) =>
        db.transaction(async (tx) => {
          await tx.execute(sql`DELETE FROM devices WHERE id = ${id}`);
          await tx.execute(sql`INSERT INTO log VALUES (${id})`);
        }),
    }));

  test("the application's transaction commits only for the approved write", async (t) => {
    const pool = await devicesPool();
    let callbacks = 0;
    async function transaction(work, req) {
      req.afterCommit = [];
      await inTransaction(pool, (db) => work(db));
      for (const callback of req.afterCommit) callback();
    }
    async function work(db, id, req) {
      req.afterCommit.push(() => callbacks++);
      await remove(db, id);
    }
    const options = { route: { transaction }, work };
    await assertDeletesOnceApproved(t, options, () => assert.equal(callbacks, 0));
    assert.equal(callbacks, 1);

    const { guard, send } = await serveDevices(t, options);
    guard.engine.settings.hasReceipts = true;
    assert.equal((await send(PREVIEW)).result, "200 previewed");
    assert.equal((await send()).result, "409 approval_required");
    assert.deepEqual([callbacks, (await pool.query("DELETE FROM ringfence.outbox")).rowCount], [1, 1]);
  });

  test("a task that outlives a dry run cannot write", async (t) => {
    let handle;
    const { id, send, state } = await serveDevices(t, { work: (db, id) => remove((handle = db), id) });
    assert.equal((await send()).result, "409 approval_required");
    await assert.rejects(remove(handle, id), /not committed/);
    assert.deepEqual(await state(), UNTOUCHED);
  });

  test("a rejection and a preview describe the same request", async (t) => {
    async function work(db, id) {
      for (const statement of [RENAME, ADD_PORT]) await db.query(statement, [id]);
    }
    const route = { furtherActions: ["large"], addActions: () => ["large"], covers: ["device/spare"] };
    const { approve, id, send, state } = await serveDevices(t, { route, work });
    const [rejection, preview] = [(await send()).json, (await send(PREVIEW)).json];

    for (const { resource, action, further_actions, covers, summary } of [
      rejection,
      preview,
      preview.refused,
    ]) {
      assert.deepEqual(
        [resource, action, further_actions, covers, summary.account],
        [`device/${id}`, "edit", ["large"], ["device/spare", "port/**"], "bot"],
      );
      assert.deepEqual(summary.rows.find(({ change }) => change === "updated").columns, [
        { name: "name", old: "core", new: "edge" },
        { name: "secret" },
      ]);
    }
    assert.deepEqual(await state(), UNTOUCHED);
    assert.equal((await send(approve(preview))).result, "200 created");
    assert.deepEqual(await state(), { name: "edge", ports: 3, log: 0 });
  });

  test("a write that needs no approval runs once", async (t) => {
    const { runs, send, state } = await serveDevices(t);
    assert.equal((await send(grant({ held: [] }))).result, "200 created");
    assert.deepEqual([await state(), runs()], [DELETED, 1]);
  });

  test("a cascade asks for the scopes and the approval that it lacks", async (t) => {
    const { approve, send, sql, state } = await serveDevices(t);
    const { rows } = await sql("SELECT 'port/' || id AS port FROM ports WHERE device = $1 ORDER BY 1");
    const ports = rows.map(({ port }) => port);

    const narrow = await send(grant({ scopes: ["device/**"] }));
    assert.deepEqual([narrow.result, narrow.json.scopes], ["403 out_of_scope", ports]);
    const { json } = await send(grant({ held: ["port/**"] }));
    assert.deepEqual([json.covers, await state()], [ports, UNTOUCHED]);
    assert.equal((await send({ ...grant({ held: ["port/**"] }), ...approve(json) })).result, "200 created");
  });

  test("a statement fits only the summary and the route that the guard has sealed", async (t) => {
    const setup = (routes, handler) => routes.post("/spares/:id", { ...ROUTE, summary: true }, handler);
    const { approve, id, runs, send, state } = await serveDevices(t, { setup });
    const { json } = await send();

    const harmless = { ...json, summary: { ...json.summary, title: "Change nothing" } };
    const moved = { ...json, command: { ...json.command, route: "POST spares" } };
    assert.equal((await send(approve(json), `/spares/${id}`)).result, "409 approval_mismatch");
    for (const response of [await send(approve(harmless)), await send(approve(moved), `/spares/${id}`)]) {
      assert.equal(response.result, "409 approval_mismatch");
      assert.match(response.json.detail, /did not make the approval's summary/);
    }
    assert.deepEqual([await state(), runs()], [UNTOUCHED, 1]);
  });

  for (const [name, statements, detail] of [
    ["more rows than were counted", [ADD_PORT, ADD_PORT], /summary counted 1/],
    ["another unprotected table", [ADD_PORT, "INSERT INTO log VALUES ($1)"], /unprotected table public.log/],
  ]) {
    test(`an approved write that changes ${name} is rolled back`, async (t) => {
      let script = [ADD_PORT];
      async function work(db, id) {
        for (const statement of script) await db.query(statement, [id]);
      }
      const { approve, send, state } = await serveDevices(t, { work });
      const approval = approve((await send()).json);

      script = statements;
      const { result, json } = await send(approval);
      assert.deepEqual([result, await state()], ["412 stale_version", UNTOUCHED]);
      assert.match(json.detail, detail);
    });
  }

  test("an approved write that needs more than was covered is rolled back", async (t) => {
    const { approve, send, state } = await serveDevices(t);
    const { json } = await send();
    const { result, json: problem } = await send(approve({ ...json, covers: json.covers.slice(1) }));
    assert.deepEqual([result, await state()], ["412 stale_version", UNTOUCHED]);
    assert.match(problem.detail, /does not cover/);
  });

  test("a change after the dry run needs a new approval, also if it leaves the handler nothing to save", async (t) => {
    async function work(db, id) {
      const { rowCount } = await db.query("SELECT FROM devices WHERE id = $1 AND name = 'core'", [id]);
      if (rowCount > 0) await db.query(RENAME, [id]);
    }
    const { approve, id, send, sql } = await serveDevices(t, { work });
    const approval = approve((await send()).json);

    await sql("UPDATE devices SET name = 'spare' WHERE id = $1");
    const { result, json } = await send(approval);
    assert.deepEqual([result, json.resources], ["412 stale_version", [`device/${id}`]]);
  });

  test("a handler that fails gives no summary, and keeps its fence", async (t) => {
    let end;
    const { send, state } = await serveDevices(t, { work: (db, id) => remove(db, id).then(end) });
    for (const [ending, expected] of [
      [() => 403, "403 null"],
      [() => Promise.reject(new Error("no")), "500 unhandled"],
      [() => Promise.reject(new FinalRejection("invariant_violated", "no")), "422 invariant_violated"],
    ]) {
      end = ending;
      const [older, newer] = [grant(), grant()];
      const { result, json } = await send(newer);
      assert.deepEqual([result, json.summary, await state()], [expected, undefined, UNTOUCHED]);
      assert.equal((await send({ ...older, ...newKey() })).result, "409 stale_fence");
    }
  });

  test("a handler that writes past the transaction fails before the approval", async (t) => {
    const pool = await devicesPool();
    const { send, state } = await serveDevices(t, { work: (_db, id) => running(RENAME)(pool, id) });
    assert.deepEqual([(await send()).result, await state()], ["500 unhandled", UNTOUCHED]);
  });

  test("a route without a summary runs no handler before the approval", async (t) => {
    const { approve, runs, send } = await serveDevices(t, {
      route: { summary: false },
      work: running(RENAME),
    });
    const [rejection, preview] = [(await send()).json, (await send(PREVIEW)).json];
    assert.deepEqual(
      [rejection.error, preview.refused.error, rejection.summary, preview.summary, runs()],
      ["approval_required", "approval_required", undefined, undefined, 0],
    );
    assert.equal((await send(approve(rejection))).result, "200 created");
  });

  test("a statement without a summary is accepted", async (t) => {
    const { approve, send, state } = await serveDevices(t);
    const { json } = await send();
    assert.equal((await send(approve({ ...json, summary: undefined }))).result, "200 created");
    assert.deepEqual(await state(), DELETED);
  });

  test("only a handler without a summary can call another guarded route", async (t) => {
    for (const [summary, status, expected] of [
      [true, 403, UNTOUCHED],
      [false, 200, { ...UNTOUCHED, log: 1 }],
    ]) {
      const headers = grant({ held: [], scopes: ["device/**", "log/**"] });
      const inner = { ...ROUTE, resource: "log/{id}" };
      const { app, guard, send, state } = await serveDevices(t, {
        framework: HONO,
        route: { summary },
        setup: (routes, handler) => routes.post("/log/:id", inner, handler),
        async work(db, id, c) {
          if (c.req.path.startsWith("/log")) return running("INSERT INTO log VALUES ($1)")(db, id);
          return (await app.request(`/log/${id}`, { method: "POST", headers: { ...headers, ...newKey() } }))
            .status;
        },
      });
      // Otherwise the inner write would wait for the outer one's record of this fence.
      await guard.observe(headers["ringfence-grant"]);
      assert.deepEqual([parseInt((await send(headers)).result), await state()], [status, expected]);
    }
  });

  test("an old schema fails at startup, and before the handler after a restore", async (t) => {
    const pool =
      await postgres.createDatabase(`CREATE TABLE devices (id text PRIMARY KEY, name text, secret text);
      CREATE TABLE ports (device text)`);
    const { runs, send } = await serveDevices(t, { pool });
    const older = Object.keys(SCRIPTS).filter((file) => parseInt(file) < 23);
    await pool.query(`DROP SCHEMA ringfence CASCADE; ${older.map((file) => SCRIPTS[file]).join("")};
      SELECT ringfence.protect('devices', 'device/{id}')`);

    await assert.rejects(Guard.connect({ pool }), /outdated; call `await migrate\(pool\)`/);
    for (const headers of [grant(), grant({ held: [] })]) {
      const { result, json } = await send(headers);
      assert.deepEqual([result, runs()], ["500 internal", 0]);
      assert.match(json.detail, /too old.*migrate/);
    }
  });
}
