// A handler's explicit commit is real, unless its route is `atomic`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { Rejection } from "ringfence/guard";
import { inTransaction } from "../../../dist/guard/database/transactions.js";
import { DELETION, assertDeletesOnceApproved, remove, serveDevices } from "../support/devices.js";
import { FRAMEWORKS } from "../support/frameworks.js";
import { APPEND, EFFECT, UPDATE, notesPool, serveHandler, serveNotes, transact } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { CREATE, PREVIEW, READ, idOf, newKey, save, serve } from "../support/service.js";

const fail = () => Promise.reject(new Error("no"));
const append = (db, id) => transact(db, (tx) => tx.query(APPEND, [id]));

/** Returns the outcomes of a write and of its retry. */
async function twice({ edit, etag }) {
  const headers = { ...newKey(), ...(await etag()) };
  return [(await edit("agent", {}, headers)).outcome, (await edit("agent", {}, headers)).outcome];
}

export default function commits() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a handler that commits a marker, pays and fails does not pay again`, async (t) => {
      let payments = 0;
      async function work(id, _body, db) {
        await append(db, id);
        payments++;
        await fail();
      }
      const { agent, etag, guard, id, text } = await serveNotes(t, { framework, work });
      const headers = { ...(await etag()), ...newKey() };
      assert.deepEqual(
        [(await agent(headers)).result, (await agent(headers)).result],
        ["500 unhandled", "409 outcome_unknown"],
      );
      assert.deepEqual([payments, await text(id)], [1, "a!"]);
      assert.ok((await guard.unknown()).some(({ key }) => key === headers["idempotency-key"]));
    });
  }

  test("a receipt lists committed rows, also after a failure and on a route with its own version", async (t) => {
    const work = (id, _body, db) => append(db, id).then(fail);
    const setup = (routes) =>
      routes.post(
        "/notes/:id",
        { resource: "note/{id}", action: "edit", versioned: false },
        async (write) => {
          await write.db.query(APPEND, [id]);
          return { body: {} };
        },
      );
    const { agent, etag, guard, id, lease, path, send } = await serveNotes(t, { work, setup });
    guard.engine.settings.hasReceipts = true;
    await send("POST", path, lease(), {});
    await agent(await etag());

    const { rows } = await guard.engine.pool.query("SELECT body FROM ringfence.outbox ORDER BY number");
    const receipts = rows.map(({ body }) => JSON.parse(body));
    const own = receipts.filter(({ resource }) => resource === `note/${id}`);
    assert.deepEqual(
      own.map(({ stage, changes }) => `${stage} ${changes[0].columns}`),
      ["completed notes.text", "accepted notes.text"],
    );
  });

  test("each commit is visible at once, and the response has the last version", async (t) => {
    const service = await serveHandler(t, async (db, id) => {
      const seen = [];
      for (let part = 0; part < 2; part++) seen.push(await append(db, id).then(() => service.text(id)));
      await db.query(APPEND, [id]);
      return seen;
    });
    const key = newKey();
    const { outcome, json, headers } = await service.edit("agent", {}, key);
    assert.deepEqual([outcome, json], ["200 created: a!!!", ["a!", "a!!"]]);
    assert.equal(headers.etag, (await service.etag())["if-match"]);
    assert.equal((await service.edit("agent", {}, key)).outcome, "200 replayed: a!!!");
  });

  test("a retry waits for a handler that has committed, and another write does not", async (t) => {
    const key = newKey();
    const route = { versioned: false };
    const { edit } = await serveHandler(
      t,
      async (db, id, { isOther }) => {
        await append(db, id);
        if (!isOther)
          return [(await edit("agent", {}, key)).result, (await edit("agent", { isOther: true })).result];
      },
      { route },
    );
    assert.deepEqual((await edit("agent", {}, key)).json, ["409 operation_in_progress", "200 created"]);
  });

  for (const [name, change] of Object.entries({
    "a commit": append,
    autocommit: (db, id) => db.query(APPEND, [id]),
  })) {
    for (const [ending, end, outcomes] of [
      ["its own 4xx", (res) => void res.status(422), ["422 created: a!", "422 replayed: a!"]],
      ["its own 5xx", (res) => void res.status(502), ["502 plain: a!", "409 outcome_unknown: a!"]],
      ["an exception", fail, ["500 unhandled: a!", "409 outcome_unknown: a!"]],
    ]) {
      test(`after ${name}, a handler that ends with ${ending} keeps its rows and its key`, async (t) => {
        const work = (db, id, _body, res) => change(db, id).then(() => end(res));
        assert.deepEqual(await twice(await serveHandler(t, work)), outcomes);

        const [failure] = outcomes[0].replace("created", "plain").split(":");
        const atomic = await serveHandler(t, work, { route: { atomic: true } });
        assert.deepEqual(await twice(atomic), [`${failure}: a`, `${failure}: a`]);
      });
    }
  }

  test("a failure keeps autocommitted rows, but not an open transaction or a rejected write", async (t) => {
    const open = await serveHandler(t, async (db, id) => {
      await db.query(APPEND, [id]);
      const client = await db.connect();
      await client.query("BEGIN");
      await client.query(UPDATE, [id, "open"]).then(fail);
    });
    assert.equal((await open.edit("agent")).outcome, "500 unhandled: a!");

    const refuse = () => Promise.reject(new Rejection("invariant_violated", "no"));
    const rejected = await serveHandler(t, (db, id) => db.query(APPEND, [id]).then(refuse));
    assert.equal((await rejected.edit("agent")).outcome, "422 invariant_violated: a");
  });

  test("a failure frees the key if nothing has been committed", async (t) => {
    const service = await serveHandler(t, async (db, id) => {
      await db.query("SELECT FROM notes WHERE id = $1", [id]);
      await transact(db, (tx) => tx.query("SELECT"));
      await transact(db, (tx) => tx.query(APPEND, [id]).then(fail));
    });
    assert.deepEqual(await twice(service), ["500 unhandled: a", "500 unhandled: a"]);
  });

  for (const [cause, interrupt] of Object.entries({
    stale_version: ({ id, sql }) => sql(APPEND, id),
    stale_fence: ({ guard, lease }) => guard.observe(lease()["ringfence-grant"]),
    async busy(_service, db) {
      const [{ pid }] = (await db.query("SELECT pg_backend_pid() AS pid")).rows;
      // With a timeout, this waits until the backend has exited and freed the lock of its key.
      await postgres.pool.query("SELECT pg_terminate_backend($1, 60000)", [pid]);
    },
  })) {
    test(`\`${cause}\` after a commit is an unknown outcome, which names \`atomic\``, async (t) => {
      const service = await serveHandler(t, async (db, id) => {
        await append(db, id);
        await interrupt(service, db);
        await transact(db, (tx) => tx.query(UPDATE, [id, "second"]));
      });
      const key = newKey();
      const { result, json } = await service.edit("agent", {}, key);
      assert.deepEqual([result, json.cause.error], ["409 outcome_unknown", cause]);
      assert.match(json.detail, /new run.*`atomic`/);
      assert.match((await service.edit("agent", {}, key)).outcome, /^409 outcome_unknown: a!+$/);
    });
  }

  test("a deferred constraint fails its own commit, as it does for a person", async (t) => {
    await (
      await notesPool()
    ).query("CREATE TABLE pins (note text REFERENCES notes DEFERRABLE INITIALLY DEFERRED)");
    const { edit } = await serveHandler(t, async (db, id) => {
      const code = await transact(db, (tx) => tx.query("INSERT INTO pins VALUES ('missing')")).catch(
        ({ code }) => code,
      );
      await append(db, id);
      return [code];
    });
    for (const [caller, expected] of [
      ["person", "200 plain: a!"],
      ["agent", "200 created: a!!"],
    ]) {
      const { outcome, json } = await edit(caller);
      assert.deepEqual([outcome, json], [expected, ["23503"]]);
    }
  });

  test("transactions that overlap are durable when their commits return", async (t) => {
    const service = await serveHandler(t, (db, id) =>
      Promise.all([1, 2, 3].map(() => append(db, id).then(() => service.text(id)))),
    );
    const { outcome, json } = await service.edit("agent");
    assert.deepEqual([outcome, json], ["200 created: a!!!", ["a!!!", "a!!!", "a!!!"]]);
  });

  test("a commit inside another transaction needs `atomic`", async (t) => {
    const work = (db, id) => transact(db, () => append(db, id));
    const atomic = await serveHandler(t, work, { route: { atomic: true } });
    assert.equal((await atomic.edit("agent")).outcome, "200 created: a!");

    const { outcome, json } = await (await serveHandler(t, work)).edit("agent");
    assert.deepEqual([outcome, /`atomic`/.test(json.detail)], ["500 unhandled: a", true]);
  });

  test("a commit within the application's `transaction` needs `atomic`", async (t) => {
    const pool = await notesPool();
    const transaction = (work) => inTransaction(pool, (db) => work(db));
    const { outcome, json } = await (await serveHandler(t, append, { route: { transaction } })).edit("agent");
    assert.deepEqual([outcome, /`atomic`/.test(json.detail)], ["500 unhandled: a", true]);

    const atomic = await serveHandler(t, append, { route: { transaction, atomic: true } });
    assert.equal((await atomic.edit("agent")).outcome, "200 created: a!");
  });

  test("`prepare` also sets up the transaction after a commit", async (t) => {
    const prepare = (db) => db.query("SELECT set_config('app.tenant', 'acme', true)");
    async function work(db, id) {
      await append(db, id);
      await db.query("UPDATE notes SET text = current_setting('app.tenant') WHERE id = $1", [id]);
    }
    assert.equal(
      (await (await serveHandler(t, work, { prepare })).edit("agent")).outcome,
      "200 created: acme",
    );
  });

  test("a preview and a dry run end at the commit, before the handler removes a file", async (t) => {
    let removals = 0;
    const work = (db, id) => append(db, id).then(() => void removals++);
    const { edit } = await serveHandler(t, work, { route: { previews: true } });
    const { outcome, json } = await edit("agent", {}, PREVIEW);
    assert.deepEqual([outcome, json.refused], ["200 previewed: a", null]);

    const deletion = (db, id) => transact(db, (tx) => remove(tx, id)).then(() => void removals++);
    await assertDeletesOnceApproved(t, { work: deletion }, () => assert.equal(removals, 0));
    assert.equal(removals, 1);
  });

  test("a route with `summary` and a second commit needs `atomic`", async (t) => {
    async function work(db, id) {
      for (const statement of DELETION) await transact(db, (tx) => tx.query(statement, [id]));
    }
    await assertDeletesOnceApproved(t, { work, route: { atomic: true } });

    const { approve, send } = await serveDevices(t, { work });
    const { result, json } = await send(approve((await send()).json));
    assert.equal(result, "409 outcome_unknown");
    assert.match(json.cause.detail, /`atomic`/);
  });

  test("an external effect keeps the marker that it has committed", async (t) => {
    const setup = (routes, handler) =>
      routes.effect(
        "POST",
        "/notes/:id",
        EFFECT,
        handler(async (id, { fails }, db) => {
          await append(db, id);
          await (fails ? fail() : append(db, id));
        }),
      );
    const { etag, id, lease, path, send, text } = await serveNotes(t, { setup });
    const post = async (body) =>
      `${(await send("POST", path, { ...lease(), ...(await etag()) }, body)).result}: ${await text(id)}`;
    assert.deepEqual(
      [await post({}), await post({ fails: true })],
      ["200 created: a!!", "409 outcome_unknown: a!!!"],
    );
  });

  test("a route with its own version commits only after it has compared that", async (t) => {
    const saveIn = (write, command) => drizzle(write.db).transaction(() => save(write, command));
    const failing = await serve(t, { handler: (write, command) => saveIn(write, command).then(fail) });
    const headers = { ...CREATE, ...newKey() };
    assert.deepEqual(
      [await failing.result(headers), await failing.result(headers)],
      ["500 unhandled", "409 outcome_unknown"],
    );
    assert.equal((await failing.row()).version, "1");

    const working = await serve(t, { handler: saveIn });
    assert.deepEqual(
      [await working.result(headers), await working.result(headers)],
      ["200 created", "200 replayed"],
    );

    const handler = (write) =>
      transact({ connect: () => write.db }, (tx) =>
        tx.query("INSERT INTO items VALUES ($1, 1)", [idOf(write)]),
      );
    const { put, row } = await serve(t, { handler });
    assert.match((await put(CREATE)).json.detail, /did not check the version before its commit/);
    assert.equal(await row(), undefined);
  });

  test("a version that middleware has read is outdated by another handler's commit", async (t) => {
    let overtake;
    async function middleware(req, _res, next) {
      req.item = (await postgres.pool.query(READ, [req.params.id])).rows[0];
      if (req.get("x-slow")) await overtake();
      next();
    }
    async function handler(write, { value }, req) {
      write.checkVersion(req.item?.version);
      const version = write.nextVersion(req.item?.version);
      const upsert =
        "INSERT INTO items VALUES ($1, $2, $3) ON CONFLICT (id) DO UPDATE SET version = $2, value = $3";
      await transact({ connect: () => write.db }, (tx) => tx.query(upsert, [idOf(write), version, value]));
      return value === "fails" ? fail() : { version };
    }
    const { result, row } = await serve(t, { handler, route: { middleware: [middleware] } });
    assert.equal(await result(CREATE), "204 created");
    overtake = () => result({ "if-match": '"1"' }, '{"value": "fails"}');
    assert.equal(await result({ "if-match": '"1"', "x-slow": "true" }), "503 busy");
    assert.deepEqual(await row(), { version: "2", value: "fails" });
  });
}
