// Races for one version: through two spellings of a key, and with a read that precedes the handler.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { inTransaction } from "../../../dist/guard/database/transactions.js";
import { until } from "../../support/wait.js";
import { EXPRESS, FASTIFY, FRAMEWORKS, HONO } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { CREATE, ROUTE, idOf, newKey, serve } from "../support/service.js";

const UUID = "0a0eebc9-9c0b-4ef8-bb6d-6bb9bd380a11";
const at = (version) => (version ? { "if-match": `"${version}"` } : CREATE);
const isBlocked = async () => (await postgres.pool.query("SELECT FROM pg_locks WHERE NOT granted")).rowCount;

/** Creates a table with a key of `type`, and returns the two halves of the guide's handler. */
async function notes(type) {
  const table = `"${randomUUID()}"`;
  await postgres.pool.query(`CREATE TABLE ${table} (id ${type} PRIMARY KEY, version integer)`);
  const upsert = `INSERT INTO ${table} VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET version = $2`;
  return {
    table,
    read: async (db, id, lock = "") =>
      (await db.query(`SELECT version FROM ${table} WHERE id = $1 ${lock}`, [id])).rows[0]?.version,
    async save(write, current) {
      write.checkVersion(current);
      const version = (current ?? 0) + 1;
      await write.db.query(upsert, [idOf(write), version]);
      return { version };
    },
  };
}

/** `race` stops the first request at `pause()` until the second has ended or waits for a lock. */
async function racing(t, optionsWith) {
  let onPause;
  const service = await serve(
    t,
    optionsWith(() => onPause?.()),
  );
  // The first write of a fence locks its scope, which would hide the race.
  await service.guard.observe(service.issuer.grant(5)["ringfence-grant"]);
  const put = async (id, headers) => (await service.send("PUT", `/items/${id}`, headers)).result;
  async function race(first, second, headers) {
    let rival, hasEnded;
    onPause = () => {
      onPause = undefined;
      rival = put(second, { ...headers, ...newKey() }).finally(() => (hasEnded = true));
      return until("the rival ends or waits", () => hasEnded || isBlocked());
    };
    return [await put(first, headers), await rival];
  }
  return { ...service, put, race };
}

export default function versions() {
  let shared;
  const patientPool = () => (shared ??= postgres.connect({ lock_timeout: 60_000 }));

  for (const [framework, type, first, second, expected = "412 stale_version"] of [
    ...FRAMEWORKS.map((framework) => [framework, "integer", "7", "07"]),
    [EXPRESS, "bigint", "+9007199254740993", "009007199254740993"],
    [EXPRESS, "numeric", "70.0", "7e1"],
    [EXPRESS, "uuid", UUID, UUID.toUpperCase()],
    [EXPRESS, "uuid", UUID.replaceAll("-", ""), UUID],
    [EXPRESS, "date", "2026-01-05", "2026-1-5"],
    [EXPRESS, "text", "7", "07", "204 created"],
  ]) {
    test(`${framework.name}: the ${type} key ${second} beside ${first} gets ${expected}`, async (t) => {
      const { read, save } = await notes(type);
      const { race } = await racing(t, (pause) => ({
        framework,
        route: { textKeys: true },
        pool: patientPool(),
        handler: async (write) => save(write, await read(write.db, idOf(write)).finally(pause)),
      }));
      for (const version of [undefined, 1])
        assert.deepEqual(await race(first, second, at(version)), ["204 created", expected]);
    });
  }

  test("writes to different keys run in parallel", async (t) => {
    const handler = async (write) =>
      idOf(write) === "7" ? { body: (await send("PUT", "/items/70")).result } : {};
    const { guard, issuer, send } = await serve(t, { route: { versioned: false }, handler });
    await guard.observe(issuer.grant(5)["ringfence-grant"]);
    assert.equal((await send("PUT", "/items/7")).json, "204 created");
  });

  test("a versioned effect blocks another spelling of its resource while it runs", async (t) => {
    const version = async (db) => (await db.query("SELECT 1 AS version")).rows[0].version;
    const pay = async (id) => (await send("POST", `/items/${id}`, at(1))).result;
    const call = async (claim) => (idOf(claim) === "7" ? { body: [await pay("07"), await pay("70")] } : {});
    const setup = (routes) =>
      routes.effect("POST", "/items/:id", { ...ROUTE, deadlineMs: 60_000, version, textKeys: true }, call);
    const { send } = await serve(t, { setup });
    assert.deepEqual((await send("POST", "/items/7", at(1))).json, [
      "409 operation_in_progress",
      "204 created",
    ]);
    assert.equal(await pay("07"), "204 created");
  });

  for (const [lock, expected] of [
    ["FOR UPDATE", ["204 created", "412 stale_version"]],
    ["FOR KEY SHARE", ["412 stale_version", "204 created"]],
    ["", ["412 stale_version", "204 created"]],
  ]) {
    test(`one write wins if the transaction helper reads ${lock || "without a lock"}`, async (t) => {
      const { read, save } = await notes("integer");
      const { put, race } = await racing(t, (pause) => ({
        route: {
          transaction: (work, req) =>
            inTransaction(postgres.pool, async (db) => {
              req.version = await read(db, req.params.id, lock).finally(pause);
              await work(db);
            }),
        },
        handler: (write, _, req) => save(write, req.version),
      }));
      assert.deepEqual(await race(7, 7, CREATE), ["412 stale_version", "204 created"]);
      assert.deepEqual(await race(7, 7, at(1)), expected);
      assert.equal(await put(7, at(2)), "204 created");
    });
  }

  const MIDDLEWARE = {
    Express: (load) => ({ middleware: [(req, _, next) => load(req, req.params.id).then(next)] }),
    Fastify: (load) => ({ route: { preHandler: (req) => load(req, req.params.id) } }),
    Hono: (load) => ({ middleware: [(c, next) => load(c, c.req.param("id")).then(next)] }),
  };
  for (const [name, { framework = EXPRESS, rival = "7", result, alone, loser = "412 stale_version" }] of [
    ["on Express", {}],
    ["on Fastify", { framework: FASTIFY }],
    ["on Hono", { framework: HONO }],
    ["with `alone`", { alone: true }],
    ["if the response is too large to store", { result: { body: "a".repeat(70_000), status: 204 } }],
    ["if the response has no version", { result: { version: undefined }, loser: "503 busy" }],
    ["beside another spelling", { rival: "07", loser: "503 busy" }],
  ]) {
    test(`a version from middleware loses no update ${name}`, async (t) => {
      const { read, save, table } = await notes("integer");
      const { put, race } = await racing(t, (pause) => {
        const load = async (req, id) => void (req.loaded = await read(postgres.pool, id).finally(pause));
        const handler = async (write, _, req) => ({ ...(await save(write, req.loaded)), ...result });
        return { framework, route: { ...MIDDLEWARE[framework.name](load), alone, textKeys: true }, handler };
      });
      assert.equal(await put(7, CREATE), "204 created");
      const headers = { ...at(1), ...newKey() };
      assert.deepEqual(await race(7, rival, headers), [loser, "204 created"]);
      assert.deepEqual([await put(7, headers), await put(7, at(2))], ["412 stale_version", "204 created"]);
      await postgres.pool.query(`UPDATE ${table} SET version = 1`);
      assert.equal(await put(7, at(1)), "204 created");
    });
  }
}
