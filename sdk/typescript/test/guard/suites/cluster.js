// Approvals, `collide` and the comparison with the Rust guard are in tests/e2e/guard/python_sdk.
import assert from "node:assert/strict";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { Guard } from "ringfence/guard";
import { deliverReceipts } from "../../../dist/guard/cluster/receipts.js";
import { Cluster } from "../../support/cluster.js";
import { until } from "../../support/wait.js";
import { postgres } from "../support/postgres.js";
import { CREATE, PREVIEW, newKey, serve } from "../support/service.js";

export default function cluster() {
  let nodes, target, admin, run;
  const acquire = (scope) => run.lease(scope, { ttlMs: 300_000 });
  const grantOf = (lease) => ({ "ringfence-grant": lease.grant });
  const revoke = ({ id, fence }) =>
    admin.request("POST", `/v1/leases/${id}/revoke`, { body: { fence, reason: "test" } });
  const untilRejected = ({ put }, grant) =>
    until(
      "the lease is rejected",
      async () => (await put({ ...CREATE, ...PREVIEW, ...grant })).json.refused.error === "stale_fence",
    );

  before(async () => {
    nodes = await Cluster.start(1);
    target = await nodes.client("target");
    admin = await nodes.client("admin");
    run = await (await nodes.client("orchestrator")).run("guard");
  });
  after(() => nodes?.close());

  test("a rejected token fails at startup", async () => {
    const client = nodes.connect({ token: "invalid" });
    await assert.rejects(Guard.connect({ pool: postgres.pool, client, onError() {} }), /`target` role/);
  });

  test("a revocation is stored once a blocking transaction ends", async (t) => {
    const { errors, guard, id } = await serve(t, { client: target, jwks: undefined });
    await until("the stream has started", () => guard.lastEventAt);
    const lease = await acquire(`item/${id}`);
    const grant = grantOf(lease);
    const blocker = await postgres.pool.connect();
    try {
      await blocker.query("BEGIN; LOCK ringfence.marks IN SHARE MODE");
      await revoke(lease);
      await until("the delay is reported", () => errors.length > 0);
    } finally {
      blocker.release(true);
    }
    const { send } = await serve(t, { jwks: await target.jwks() });
    await untilRejected({ put: (headers) => send("PUT", `/items/${id}`, headers, "{}") }, grant);
  });

  test("revocations that the database cannot store are enforced from memory, after replays", async (t) => {
    const service = await serve(t, { client: target, jwks: undefined });
    const leases = [await acquire(`item/${service.id}x`), await acquire(`item/${service.id}`)];
    const [other, grant] = leases.map(grantOf);
    const first = { ...CREATE, ...grant, ...newKey() };
    assert.equal(await service.result(first), "200 created");
    await postgres.pool.query("ALTER FUNCTION ringfence.learn RENAME TO broken");
    t.after(() => postgres.pool.query("ALTER FUNCTION ringfence.broken RENAME TO learn"));
    await acquire(`item/${service.id}y`);
    await until("the failure is reported", () => service.errors.length > 0);
    await revoke(leases[1]);
    await untilRejected(service, grant);
    assert.equal(await service.result({ "if-match": '"1"', ...grant }), "409 stale_fence");
    assert.equal(await service.result(first), "200 replayed");
    assert.equal(
      (await service.send("PUT", `/items/${service.id}x`, { ...CREATE, ...other }, "{}")).result,
      "200 created",
    );
  });

  test("a rejected token is read again from the profile", async (t) => {
    const dir = mkdtempSync(join(nodes.directory, "profile-"));
    const issue = () =>
      admin.request("POST", "/v1/tokens", { body: { name: "rotated", role: "target", tenant: "default" } });
    const old = await issue();
    writeFileSync(join(dir, "profile.json"), JSON.stringify({ urls: nodes.urls }));
    writeFileSync(join(dir, "target.token"), old.secret);
    const service = await serve(t, { client: nodes.connect({ dir, role: "target" }), jwks: undefined });
    const lease = await acquire(`item/${service.id}`);
    const grant = grantOf(lease);
    writeFileSync(join(dir, "target.token"), "");
    await admin.request("DELETE", `/v1/tokens/${old.id}`);
    await service.put({ ...CREATE, ...grant });
    await until("the next step is reported", () => /put a new `target` token/.test(service.errors.join()));
    writeFileSync(join(dir, "target.token"), (await issue()).secret);
    await revoke(lease);
    await untilRejected(service, grant);
    await until(
      "the receipt is sent",
      async () => !(await postgres.pool.query("TABLE ringfence.outbox")).rowCount,
    );
  });

  test("receipts on their way hold no connection, and no other guard sends them", async (t) => {
    const client = await nodes.client("target");
    const pool = postgres.connect({ max: 1 });
    const { guard, id, put } = await serve(t, { client, jwks: undefined });
    await guard.close();
    await put({ ...CREATE, ...grantOf(await acquire(`item/${id}`)) });
    const request = async () => assert.equal(await deliverReceipts(pool, client, guard), false);
    assert.equal(await deliverReceipts(pool, { request }, guard), true);
  });

  test("another guard sends leftover receipts, and sets a malformed one aside", async (t) => {
    const { guard, id, put } = await serve(t, { client: target, jwks: undefined });
    await guard.close();
    await postgres.pool.query(
      "INSERT INTO ringfence.outbox VALUES (DEFAULT, $1, 'default', 'ringfence/receipts', 'key', 'malformed')",
      [guard.cluster],
    );
    const headers = { ...CREATE, ...grantOf(await acquire(`item/${id}`)), "x-request-id": "é\té".repeat(99) };
    const key = newKey();
    for (const sent of [key, key, newKey()]) await put({ ...headers, ...sent });

    await serve(t, { client: target, jwks: undefined });
    const topics = async () =>
      (await postgres.pool.query("TABLE ringfence.outbox")).rows.map((row) => row.topic);
    await until(
      "the receipts are sent",
      async () => (await topics()).join() === "ringfence/receipts/invalid",
    );
    const auditor = await nodes.client("auditor");
    await until("the journal has the receipts", async () => {
      const { items } = await auditor.request("GET", `/v1/audit?resource=item/${id}`);
      const stages = items.filter((item) => item.method === "PUT").map((item) => item.stage);
      assert.deepEqual(new Set(stages), new Set(["completed", "replayed", "rejected"]));
      return true;
    });
  });

  test("the journal accepts the receipts of an external effect and its resolution", async (t) => {
    const setup = (routes) =>
      routes.effect(
        "POST",
        "/items/:id",
        { resource: "item/{id}", action: "pay", deadlineMs: 60_000 },
        assert.fail,
      );
    const { guard, id, send } = await serve(t, { client: target, jwks: undefined, setup });
    await send("POST", `/items/${id}`, grantOf(await acquire(`item/${id}`)));
    await guard.resolve((await guard.unknown())[0], { status: 201 }, "statement 7");
    const auditor = await nodes.client("auditor");
    await until("the journal has the receipts", async () => {
      const { items } = await auditor.request("GET", `/v1/audit?resource=item/${id}`);
      const receipts = items.filter((item) => item.action === "pay");
      for (const { key_hash: hash } of receipts) assert.ok(hash);
      const seen = receipts.map((item) => [item.stage, item.status, item.provider_reference].join());
      assert.deepEqual(seen.sort(), ["accepted,,", "accepted,409,", "completed,201,statement 7"]);
      return true;
    });
  });
}
