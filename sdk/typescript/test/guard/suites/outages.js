// The failures of `pg` and its pool.
import assert from "node:assert/strict";
import { test } from "node:test";
import { isOutage } from "../../../dist/guard/database/database.js";
import { inTransaction } from "../../../dist/guard/database/transactions.js";
import { until } from "../../support/wait.js";
import { postgres } from "../support/postgres.js";
import { CREATE, PREVIEW, ROUTE, newKey, saveThen, serve } from "../support/service.js";

export default function outages() {
  test("an exhausted pool is busy", async (t) => {
    const pool = postgres.connect({ max: 1 });
    const { result } = await serve(t, { pool });
    const held = await pool.connect();
    pool.options.connectionTimeoutMillis = 50;
    assert.equal(await result(CREATE).finally(() => held.release()), "503 busy");
  });

  test("a read-only connection is busy, and is replaced", async (t) => {
    const pool = postgres.connect({ max: 1 });
    const { result } = await serve(t, { pool });
    await pool.query("SET default_transaction_read_only = on");
    assert.deepEqual([await result(CREATE), await result(CREATE)], ["503 busy", "200 created"]);
  });

  test("a handler's own network error is not an outage", async (t) => {
    const handler = () => Promise.reject(Object.assign(new Error("reset"), { code: "ECONNRESET" }));
    assert.equal(await (await serve(t, { handler })).result(CREATE), "500 unhandled");
  });

  test("a deadline replaces a silent connection, and leaks none that comes late", async () => {
    const pool = postgres.connect({ max: 1 });
    const select = (deadlineMs) => inTransaction(pool, (db) => db.query("SELECT"), deadlineMs);
    const held = await pool.connect();
    await assert.rejects(select(50), isOutage);
    held.connection.stream.pause();
    held.release();
    await assert.rejects(select(50), isOutage);
    await select(60_000);
  });

  test("writes behind a slow one leave connections for other resources", async (t) => {
    let finish;
    let arrivals = 0;
    const slow = new Promise((resolve) => (finish = resolve));
    const handler = saveThen((_, id) => (id === "beside" ? {} : slow));
    const pool = postgres.connect({ max: 2, lock_timeout: 60_000 });
    const { result, send } = await serve(t, {
      pool,
      handler,
      route: { command: (body) => (arrivals++, body) },
    });
    const first = await send("PUT", "/items/beside", CREATE, "{}");
    assert.equal(first.result, "200 created");
    arrivals = 0;
    const queued = [1, 2, 3].map(() => result(CREATE));
    await until("the writes have arrived", () => arrivals >= 3);
    const beside = await send("PUT", "/items/beside", { "if-match": '"1"' }, "{}").finally(finish);
    assert.equal(beside.result, "200 created");
    assert.deepEqual((await Promise.all(queued)).sort(), [
      "200 created",
      "412 stale_version",
      "412 stale_version",
    ]);
  });

  test("the first write of an incarnation does not block other resources", async (t) => {
    const create = (id, fence) =>
      send(
        "PUT",
        `/items/${id}`,
        { ...CREATE, ...issuer.grant(fence, { scopes: [{ s: `item/${id}`, m: "x" }] }) },
        "{}",
      );
    const handler = saveThen(async (_, id) => id === "slow" && { body: (await create("quick", 6)).result });
    const { issuer, send } = await serve(t, { handler });
    assert.equal((await create("slow", 5)).json, "200 created");
  });

  test("a withdrawal that is not yet stored rejects only its approval", async (t) => {
    const { guard, id, issuer, put, result } = await serve(t);
    const grant = issuer.grant(5, { scopes: [{ s: "item/**", m: "x", apr: ["*"] }] });
    const { fingerprint } = (await put(PREVIEW)).json;
    const key = newKey();
    const claims = {
      tenant: "default",
      fingerprint,
      key: key["idempotency-key"],
      resource: `item/${id}`,
      action: ROUTE.action,
    };
    const approved = (approval) =>
      result({ ...CREATE, ...grant, ...key, ...issuer.approval({ ...claims, approval }) });
    guard.engine.pending.add([{ withdrawn: "apr_1", until_unix_ms: 2 ** 50 }]);
    assert.deepEqual(
      [await approved("apr_1"), await approved("apr_2")],
      ["409 approval_expired", "200 created"],
    );
  });
}
