// Approvals, `collide` and the comparison with the Rust guard are in tests/e2e/sdk_guard.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { Guard } from "ringfence/guard";
import { Cluster } from "../../support/cluster.js";
import { until } from "../../support/wait.js";
import { postgres } from "../support/postgres.js";
import { CREATE, PREVIEW, newKey, serve } from "../support/service.js";

const GUIDE = new URL("../../../../../docs/guides/guard-express.md", import.meta.url);

export default function cluster() {
  let nodes, target, admin, run;
  const acquire = (scope) => run.lease(scope, { ttlMs: 300_000 });
  const grantOf = (lease) => ({ "ringfence-grant": lease.grant });

  before(async () => {
    nodes = await Cluster.start(1);
    target = await nodes.client("target");
    admin = await nodes.client("admin");
    run = await (await nodes.client("orchestrator")).run("guard");
  });
  after(() => nodes?.close());

  test("the guide's service runs", async (t) => {
    const [, source] = /```js\n(.*?)```/s.exec(readFileSync(GUIDE, "utf8"));
    const service = spawn(process.execPath, ["--input-type=module", "--eval", source], {
      cwd: import.meta.dirname,
      env: { PORT: "0", DATABASE_URL: postgres.url(), RINGFENCE_URL: nodes.urls[0] },
      stdio: ["ignore", "pipe", "inherit"],
    });
    t.after(() => service.kill());
    const [line] = await Promise.race([once(service.stdout, "data"), once(service, "exit")]);
    const url = `http://127.0.0.1:${/port (\d+)/.exec(line)[1]}/notes/a`;
    const grant = grantOf(await acquire("note/a"));
    for (const version of [CREATE, { "if-match": '"1"' }]) {
      const headers = { ...grant, ...version, ...newKey(), "content-type": "application/json" };
      assert.equal((await fetch(url, { method: "PUT", headers, body: '["milk"]' })).status, 200);
    }
    const read = await fetch(url);
    assert.deepEqual([read.headers.get("etag"), await read.json()], ['"2"', ["milk"]]);
  });

  test("a rejected token fails at startup", async () => {
    const client = nodes.connect({ token: "invalid" });
    await assert.rejects(Guard.connect({ pool: postgres.pool, client, onError() {} }), /`target` role/);
  });

  test("a revocation is stored once a blocking transaction ends", async (t) => {
    const { errors, guard, id, put } = await serve(t, { client: target, jwks: undefined });
    await until("the stream has started", () => guard.lastEventAt);
    const lease = await acquire(`item/${id}`);
    const grant = grantOf(lease);
    const blocker = await postgres.pool.connect();
    try {
      await blocker.query("BEGIN; LOCK ringfence.marks IN SHARE MODE");
      await admin.request("POST", `/v1/leases/${lease.id}/revoke`, {
        body: { fence: lease.fence, reason: "test" },
      });
      await until("the delay is reported", () => errors.length > 0);
    } finally {
      blocker.release(true);
    }
    const preview = () => put({ ...CREATE, ...PREVIEW, ...grant });
    await until("the lease is rejected", async () => (await preview()).json.refused.error === "stale_fence");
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
}
