import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { Client } from "ringfence";
import { proxy } from "../support/servers.js";
import { until } from "../support/wait.js";
import { approver, client, cluster, collect, keep, newRun, newScope, token } from "./fixture.js";

describe("API calls", { timeout: 120_000 }, () => {
  it("use a local cluster's directory", async () => {
    const file = { nodes: cluster.urls.map((api) => ({ api })), tokens: { orchestrator: token } };
    writeFileSync(join(cluster.directory, "cluster.json"), JSON.stringify(file));
    await cluster.connect({ url: undefined, dir: cluster.directory }).run("test", () => {});
  });

  it("explain missing or invalid settings", async () => {
    const [url, missing] = [cluster.urls[0], join(cluster.directory, "missing")];
    for (const options of [
      {},
      { url: "localhost:1" },
      { dir: missing },
      { url, caFile: missing },
      { url, caFile: join(cluster.directory, "policy.json") },
      { url, keyFile: missing },
      { url, token: "a\nb" },
    ]) {
      assert.throws(() => new Client(options), { name: "ConfigurationError" });
    }
    assert.equal((await cluster.connect().jwks()).keys.length, 1);
    await assert.rejects(cluster.connect().run("test"), /RINGFENCE_TOKEN/);
    await assert.rejects(cluster.connect({ token: "wrong" }).watch(), { name: "Unauthorized", status: 401 });
  });

  it("list all pages", async (t) => {
    const run = await newRun(t);
    await Promise.all([1, 2, 3].map(() => run.lease(newScope())));
    const { url, requests } = await keep(proxy(cluster.urls[0]));
    assert.equal(
      (await collect(cluster.connect({ url, token }).leases({ run: run.id, limit: 2 }))).length,
      3,
    );
    assert.equal(requests.length, 2);
    assert.ok((await collect(client.runs({ state: "active" }))).some(({ id }) => id === run.id));
    await until(
      "the journal has the leases",
      async () => (await collect(run.journal(run.id, { limit: 1 }))).length > 3,
    );
  });

  it("escape keys, cancel operations and create allowances", async (t) => {
    const [run, resource, key] = [await newRun(t), newScope(), 'a+b "c" \\ &d'];
    await run.createOperation(key, { resource, action: "replace", command: {} });
    const [{ id }] = await collect(run.operations({ key }));
    assert.equal((await run.cancelOperation(id)).state, "canceled");
    assert.equal(
      (await approver.allow({ run: run.id, scopes: [resource], actions: ["add"], count: 1 })).state,
      "approved",
    );
  });

  it("plan conflicting jobs in separate waves", async () => {
    const scopes = newScope();
    const { waves } = await client.plan(["a", "b"].map((name) => ({ name, scopes })));
    assert.deepEqual(waves, [["a"], ["b"]]);
  });

  it("serve targets and auditors", async (t) => {
    const [target, auditor, resource] = [
      await cluster.client("target"),
      await cluster.client("auditor"),
      newScope(),
    ];
    const lease = await (await newRun(t)).lease(resource);
    assert.ok((await target.verify({ grant: lease.grant, resource, action: "replace" })).allowed);
    await target.addReceipt({ resource, stage: "completed", status: 207 });
    await until("the receipt is listed", async () =>
      (await collect(auditor.audit({ resource }))).some(({ status }) => status === 207),
    );
    assert.ok((await auditor.auditHead()).size > 0);
    const fences = target.fences({ withdrawals: true });
    assert.ok((await fences.next()).value.events.some(({ fence }) => fence === lease.fence));
    await Promise.all([collect(fences), target.close()]);
  });

  it("request compact grants", async (t) => {
    const run = await newRun(t, cluster.connect({ token, compactGrants: true }));
    const parent = newScope();
    const lease = await run.lease(Array.from({ length: 200 }, (_, index) => `${parent}/${index}`));
    assert.ok(JSON.parse(Buffer.from(lease.grant.split(".")[1], "base64url")).groups.length > 0);
    assert.ok(lease.grant.length < 8192);
  });

  it("resume a watch from its revision", async (t) => {
    const scope = newScope();
    const first = await client.watch(scope);
    first.close();
    assert.deepEqual(await collect(first), []);
    await (await newRun(t)).lease(scope, () => {});
    const after = first.revision;
    const types = [];
    for await (const { type } of await client.watch(scope, { after })) if (types.push(type) === 2) break;
    assert.deepEqual(types, ["granted", "ended"]);
  });
});
