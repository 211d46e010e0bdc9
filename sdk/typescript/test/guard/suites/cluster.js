// Approvals, `collide` and the comparison with the Rust guard are in tests/e2e/guard/python_sdk.
import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Guard, migrate } from "ringfence/guard";
import { Delivery } from "../../../dist/guard/cluster/delivery.js";
import { signToken } from "../../../dist/guard/cluster/jws.js";
import { Cluster } from "../../support/cluster.js";
import { until } from "../../support/wait.js";
import { postgres } from "../support/postgres.js";
import { countingPool } from "../support/proxy.js";
import { CREATE, PREVIEW, TABLE, newKey, serve } from "../support/service.js";

const outbox = async (pool = postgres.pool) =>
  (await pool.query("TABLE ringfence.outbox ORDER BY number")).rows;

/** Nodes send a heartbeat only every 15 s. */
async function* withHeartbeats(stream) {
  for (let next = stream.next(); ;) {
    const result = await Promise.race([next, sleep(100)]);
    if (result?.done) return;
    if (result) next = stream.next();
    yield result?.value ?? { events: [] };
  }
}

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
    await postgres.pool.query("ALTER FUNCTION ringfence.store_events RENAME TO broken");
    t.after(() => postgres.pool.query("ALTER FUNCTION ringfence.broken RENAME TO store_events"));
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
    async function request(...call) {
      assert.equal(await new Delivery({ pool }, client, guard).sendBatch(), "claimed");
      return client.request(...call);
    }
    assert.equal(await new Delivery({ pool }, { request }, guard).sendBatch(), "none");
    assert.deepEqual(await outbox(), []);
  });

  /** Queues the receipts of three writes, without sending them. */
  async function queueReceipts(t) {
    const pool = await postgres.createDatabase(TABLE);
    const { guard, id, put } = await serve(t, { pool, client: target, jwks: undefined });
    await guard.close();
    const grant = grantOf(await acquire(`item/${id}`));
    for (let writes = 0; writes < 3; writes++) await put({ ...CREATE, ...grant });

    const [paths, errors] = [[], []];
    function send(batchPath = "/v1/audit/batch", client = target) {
      function request(method, path, options) {
        paths.push(path);
        return client.request(method, path.replace("/v1/audit/batch", batchPath), options);
      }
      return new Delivery(
        { pool, report: (message) => errors.push(message) },
        { request },
        guard,
      ).sendBatch();
    }
    return { errors, guard, paths, pool, send };
  }

  for (const [name, batchPath, requests] of [
    ["in one request", undefined, 1],
    ["one by one if the node has no batches", "/v1/absent/batch", 4],
  ]) {
    test(`receipts are sent ${name}, and one that the node rejects is set aside`, async (t) => {
      const { errors, paths, pool, send } = await queueReceipts(t);
      await pool.query(`UPDATE ringfence.outbox SET body = '{"stage": "wrong"}' WHERE number = 2`);
      await assert.rejects(send(batchPath, nodes.connect({ token: "invalid" })));
      assert.equal((await outbox(pool)).length, 3);

      paths.length = 0;
      assert.deepEqual([await send(batchPath), paths.length], ["none", requests]);
      const left = (await outbox(pool)).map(({ number, topic }) => `${number} ${topic}`);
      assert.deepEqual(left, ["2 ringfence/receipts/invalid"]);
      assert.match(errors.join(), /^receipt 2 is invalid/);
    });
  }

  test("signed receipts are sent too, and both claims of the previous release are respected", async (t) => {
    const { guard, pool, send } = await queueReceipts(t);
    const [{ body }] = await outbox(pool);
    const signed = signToken(
      "ringfence-receipt+jwt",
      JSON.parse(body),
      generateKeyPairSync("ed25519").privateKey,
    );
    const later = Date.now() + 3_600_000;
    await pool.query(
      `INSERT INTO ringfence.outbox (cluster, tenant, topic, body, key, claimant, claimed_until_unix_ms)
        SELECT $1, 'default', 'ringfence/receipts', $2, * FROM (VALUES ('node ${later}', NULL, NULL),
          ('rust', 'other', ${later}), ('free', NULL, NULL), ('expired 1', 'other', 1)) AS claims`,
      [guard.cluster, signed],
    );

    async function request(...call) {
      // Each kind of guard must see the claim in its own form.
      for (const row of (await outbox(pool)).slice(-2)) {
        assert.ok(row.claimant && row.claimed_until_unix_ms > Date.now());
        assert.equal(row.key.split(" ")[1], row.claimed_until_unix_ms);
      }
      return target.request(...call);
    }
    assert.deepEqual([await send(undefined, { request }), await send()], ["more", "claimed"]);
    assert.deepEqual(
      (await outbox(pool)).map(({ key }) => key),
      [`node ${later}`, "rust"],
    );
  });

  test("an idle guard sends no query, and its next write notices a replaced database", async (t) => {
    const direct = await postgres.createDatabase(TABLE);
    const { pool, count } = await countingPool(t, direct);
    const client = await nodes.client("target");
    const fences = client.fences.bind(client);
    t.mock.method(client, "fences", (options) => withHeartbeats(fences(options)));
    const { guard, id, result } = await serve(t, { pool, client, jwks: undefined, retentionMs: 1 });

    const old = await acquire(`item/${id}`);
    const grant = grantOf(old);
    assert.equal(await result({ ...CREATE, ...grant }), "200 created");
    await old.release();
    await acquire(`item/${id}`);
    await until("the background tasks have done their work", async () => {
      const retained = await direct.query("SELECT FROM ringfence.operations WHERE body IS NOT NULL");
      return retained.rowCount === 0 && (await outbox(direct)).length === 0;
    });
    await until("the guard is idle, and still gets heartbeats", async () => {
      const before = guard.lastEventAt;
      // This is longer than the interval of each background task.
      const { trips } = await count(() => sleep(1500));
      return trips === 0 && guard.lastEventAt > before;
    });

    // These tables know neither the newer lease, nor that they have replaced others.
    await direct.query("DROP SCHEMA ringfence CASCADE");
    await migrate(direct);
    const stale = { "if-match": '"1"', ...grant };
    assert.equal(await result(stale), "503 busy");
    const recovered = await until("the guard has stored a snapshot", async () => {
      const outcome = await result(stale);
      return outcome !== "503 busy" && outcome;
    });
    assert.equal(recovered, "409 stale_fence");
    await until("the receipts are sent", async () => (await outbox(direct)).length === 0);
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
