// The answer to a lookup. The rules that all guards share are tested in tests/e2e/guard/conformance.
import assert from "node:assert/strict";
import { test } from "node:test";
import { RouteTable } from "ringfence/guard";
import { postgres } from "../support/postgres.js";
import { CREATE, ROUTE, newKey, serve } from "../support/service.js";

export default function lookups() {
  test("a response is shown without the guard's own pairs, until its retention ends", async (t) => {
    let now = Date.now();
    const { lookUp, put } = await serve(t, { clock: () => now, route: { command: (body) => body } });
    const { text } = await put(
      { ...CREATE, "idempotency-key": "__proto__" },
      `{"value": "${"a".repeat(99)}"}`,
    );
    const find = async () =>
      Object.values((await lookUp("/items/a", { keys: ["__proto__"], responses: true })).json.records);
    const [{ body, headers }] = await find();
    assert.equal(body, btoa(text));
    assert.deepEqual(headers.map(([name]) => name).sort(), [
      "cache-control",
      "content-type",
      "etag",
      "ringfence-version",
    ]);
    // The database adds the duration of a statement to this clock, so the record is slightly younger.
    now += 86_400_000 + 60_000;
    assert.deepEqual(await find(), [{ state: "succeeded", status: 200, headers: null, body: null }]);
  });

  test("expiry follows `leewayMs`", async (t) => {
    for (const [leewayMs, expected] of [
      [0, "409 grant_expired"],
      [null, "200 lookup"],
    ]) {
      const { issuer, lookUp } = await serve(t, { leewayMs });
      assert.equal((await lookUp("/items/a", {}, issuer.grant(5, { exp: 1 }))).result, expected);
    }
  });

  test("the fence is flushed although commits are asynchronous", async (t) => {
    const pool = postgres.connect({ options: "-c synchronous_commit=off" });
    const { lookUp, put } = await serve(t, { pool });
    await put(CREATE);
    const { lsn } = (await pool.query("SELECT pg_current_wal_insert_lsn() AS lsn")).rows[0];
    assert.equal((await lookUp("/items/a")).json.fenced, true);
    assert.equal((await pool.query("SELECT WHERE pg_current_wal_flush_lsn() > $1", [lsn])).rowCount, 1);
  });

  test("an outage is reported, and the lookup can be retried", async (t) => {
    const pool = postgres.connect();
    const { errors, lookUp } = await serve(t, { pool });
    t.mock.method(pool, "connect", () => Promise.reject(new Error("Connection terminated")), { times: 1 });
    assert.equal((await lookUp("/items/a")).result, "503 busy");
    assert.match(errors.join(), /failed to look up/);
    assert.equal((await lookUp("/items/a")).result, "200 lookup");
  });

  test("a `RouteTable` names its guard once lookups are enabled, and answers only for its own routes", async (t) => {
    const { guard, issuer } = await serve(t);
    const [table, other] = [new RouteTable(guard), new RouteTable(guard)];
    const declare = (table) => table.write("PUT", "/:id", { ...ROUTE, versioned: false }, () => ({}));
    const endpoints = { "PUT /own": declare(table), "PUT /other": declare(other), "PUT /plain": assert.fail };
    const idOf = ({ headers }) => new Map(headers).get("ringfence-guard");
    const write = () =>
      endpoints["PUT /own"]({
        url: "/own",
        params: { id: "own" },
        headers: { ...issuer.grant(5), ...newKey() },
      });
    assert.throws(() => table.lookups(), /`find` is missing/);
    assert.equal(idOf(await write()), undefined);

    const lookUp = table.lookups((method, url) => endpoints[`${method} ${url}`]);
    const headers = { ...issuer.grant(5), "ringfence-lookup": '{"method": "PUT", "keys": []}' };
    const request = { method: "GET", url: "/own", headers };
    const found = await lookUp(request);
    assert.deepEqual(JSON.parse(found.body), { fenced: true, records: {} });
    assert.equal(idOf(await write()), String(idOf(found)));
    for (const change of [
      { url: "/other" },
      { url: "/plain" },
      { url: "/none" },
      { method: "PUT" },
      { headers: {} },
    ]) {
      assert.equal(await lookUp({ ...request, ...change }), undefined);
    }
  });
}
