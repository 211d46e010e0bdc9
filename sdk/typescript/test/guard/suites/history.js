// Real restores and promotions are in tests/e2e/guard/conformance.
import assert from "node:assert/strict";
import { before, test } from "node:test";
import { postgres } from "../support/postgres.js";
import { CREATE, READ, TABLE, idOf, newKey, serve } from "../support/service.js";

const UPSERT = "INSERT INTO items VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET version = $2";
const PAY = { resource: "item/{id}", action: "pay", deadlineMs: 60_000 };

async function count(write) {
  const current = (await write.db.query(READ, [idOf(write)])).rows[0]?.version;
  write.checkVersion(current);
  const version = write.nextVersion(current);
  await write.db.query(UPSERT, [idOf(write), version]);
  return { body: { version }, version };
}

function reseed({ guard, issuer }, scopes) {
  return guard.reseed(issuer.grant(6, { scopes: [{ s: "ops/restore", m: "x" }] })["ringfence-grant"], scopes);
}

export default function history() {
  let pool;
  before(async () => (pool = await postgres.createDatabase(TABLE)));

  async function start(t, options) {
    await pool.query("DELETE FROM ringfence.lives");
    t.mock.method(console, "warn", () => {});
    return serve(t, { pool, handler: count, ...options });
  }

  test("a reseed rejects earlier grants, and versions continue above its floor", async (t) => {
    const service = await start(t);
    const { errors, issuer, put, result, send } = service;
    const { etag } = (await put(CREATE)).headers;
    await assert.rejects(reseed(service, ["item/*"]), RangeError);
    const { versionFloor, ...report } = await reseed(service);
    assert.deepEqual(report, { fence: 6, previousFence: 5, scopes: ["**"], resources: 1, uncovered: 0 });
    assert.equal(await result({ "if-match": etag }), "409 stale_fence");
    const updated = await put({ "if-match": etag, ...issuer.grant(7) });
    const again = await put({ "if-match": updated.headers.etag, ...issuer.grant(7) });
    const created = await send("PUT", "/items/new", { ...CREATE, ...issuer.grant(7) });
    assert.deepEqual(
      [updated, again, created].map(({ json }) => json.version - versionFloor),
      [1, 2, 1],
    );
    assert.deepEqual(errors, []);
  });

  test("a reseed warns only if the database has no record", async (t) => {
    const service = await start(t);
    const warnings = () => console.warn.mock.calls.filter((call) => /no record/.test(call.arguments[0]));
    await reseed(service);
    assert.equal(warnings().length, 1);
    await service.put({ ...CREATE, ...service.issuer.grant(7) });
    await reseed(service);
    assert.equal(warnings().length, 1);
  });

  test("scopes that miss resources are reported", async (t) => {
    const service = await start(t);
    for (const id of ["a", "b"]) await service.send("PUT", `/items/${id}`, CREATE);
    for (const scope of ["item/**", "**", "item/a", "items/**"]) await reseed(service, [scope]);
    assert.match(service.errors.join("\n"), /^.*item\/a.*unprotected.*\n.*items.*everything was reseeded$/);
  });

  test("a service that counts by itself is warned once", async (t) => {
    const service = await start(t, { handler: undefined });
    await reseed(service);
    for (const expected of [CREATE, { "if-match": '"1"' }]) {
      assert.equal(await service.result({ ...expected, ...service.issuer.grant(7) }), "200 created");
    }
    assert.match(service.errors.join("\n"), /^.*write.nextVersion.*$/);
  });

  test("another cluster's effect keeps its stable key, and runs again only if discarded", async (t) => {
    const paying = (perform) => (routes) => routes.effect("POST", "/items/:id", PAY, perform);
    const key = newKey();
    const pay = ({ send }) => send("POST", "/items/bill", key);
    const old = await start(t, { setup: paying(assert.fail) });
    await pay(old);
    const [unknown] = await old.guard.unknown();
    const otherCluster = old.guard.cluster;

    const service = await serve(t, { pool, setup: paying(() => ({ status: 202 })) });
    const { guard } = service;
    const [warning] = console.warn.mock.calls[0].arguments;
    assert.ok(warning.includes(`guard.adopt("${otherCluster}")`));
    assert.match((await pay(service)).json.detail, /another cluster/);
    assert.deepEqual(await guard.unknown(), []);
    await guard.adopt(otherCluster);
    assert.deepEqual(await guard.unknown(), [{ ...unknown, otherCluster }]);
    await guard.resolve({ ...unknown, otherCluster }, { status: 201 }, "statement 7");
    assert.equal((await pay(service)).result, "201 replayed");
    await guard.discard(otherCluster);
    assert.equal((await pay(service)).result, "202 created");
    await pool.query(/SELECT .*/.exec(warning)[0]);
  });
}
