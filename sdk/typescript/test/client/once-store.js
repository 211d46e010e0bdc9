import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, renameSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it, mock } from "node:test";
import { IntentStore, NoEffect } from "ringfence";
import { Cluster } from "../support/cluster.js";
import { approve, client, cluster, newScope, slotOn, states, withRejections } from "./fixture.js";

const withStore = (options = slotOn()) => ({
  ...options,
  store: mkdtempSync(join(cluster.directory, "store-")),
});
const files = ({ store }) => readdirSync(store).map((name) => join(store, name));
const crash = () => Promise.reject(new RangeError());

/** Turns the records into those that 0.1.1 writes. */
function unbind(options) {
  for (const file of files(options))
    writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(file)), binding: undefined }));
}

describe("run once without a store", { concurrency: 4, timeout: 120_000 }, () => {
  it("derives the keys of the test vectors", async () => {
    const { cases } = JSON.parse(readFileSync(new URL("../../../vectors/once-keys.json", import.meta.url)));
    assert.ok(cases.length > 0);
    for (const { action, slot, key } of cases)
      assert.equal(await client.once({ resource: newScope(), action, slot }, (_, { key }) => key)(), key);
  });

  it("keeps reporting a result during an outage", async () => {
    const options = slotOn();
    let failures = 0;
    const flaky = await withRejections((path) =>
      path.endsWith("/complete") && failures++ < 2 ? [500, "internal"] : undefined,
    );
    assert.equal(await flaky.once(options, () => "done")(), "done");
    assert.equal(await client.once(options, assert.fail)(), "done");
  });

  it("does not take an unset variable for the absence of a store", () => {
    for (const store of [undefined, ""])
      assert.throws(() => client.once({ ...slotOn(), store }, assert.fail), { name: "ConfigurationError" });
  });
});

describe("an intent store", { concurrency: 4, timeout: 120_000 }, () => {
  let second, staging, otherTenant;
  before(async () => {
    second = await Cluster.start(1);
    staging = await second.client("orchestrator");
    otherTenant = cluster.connect({ token: await cluster.token("orchestrator", "orchestrator", "other") });
  });
  after(() => second.close());

  it("runs another cluster's command in the same slot, under its own key", async () => {
    const [options, work] = [withStore(), mock.fn((version, { key }) => ({ version, key }))];
    const calls = async () => [
      await staging.once(options, work)("1.0"),
      await client.once(options, work)("2.0"),
      await otherTenant.once(options, work)("3.0"),
    ];
    const results = await calls();
    assert.deepEqual(
      results.map(({ version }) => version),
      ["1.0", "2.0", "3.0"],
    );
    assert.notEqual(results[0].key, results[1].key);
    assert.deepEqual(await calls(), results);
    await assert.rejects(client.once(options, work)("4.0"), { code: "fingerprint_conflict" });
    assert.equal(work.mock.callCount(), 3);
  });

  it("neither runs nor replays a command that started in another cluster or tenant", async () => {
    const options = withStore();
    await client.once(options, () => "done")("1.0");
    for (const other of [staging, otherTenant])
      await assert.rejects(other.once(options, assert.fail)("1.0"), { code: "store_mismatch" });
    assert.deepEqual(await states(options, staging), []);
    assert.deepEqual(await states(options, otherTenant), ["queued"]);
  });

  it("keeps an approval that was requested before another cluster used the slot", async () => {
    const options = withStore(slotOn(newScope(), "add"));
    const ask = client.once({ ...options, approvalWaitMs: 0 }, assert.fail);
    await assert.rejects(ask("2.0"), { name: "ApprovalPending" });
    await staging.once(options, () => {})("1.0");
    assert.equal(await client.once({ ...options, onApproval: approve }, () => "done")("2.0"), "done");
    assert.deepEqual(await states(options), ["succeeded"]);
  });

  it("trusts records of 0.1.1 only in the cluster that knows their operation", async () => {
    const [finished, crashed] = [withStore(), withStore()];
    await client.once(finished, () => "x".repeat(270_000))();
    await assert.rejects(client.once(crashed, crash)());
    for (const options of [finished, crashed]) {
      unbind(options);
      const call = staging.once({ ...options, idempotent: true }, assert.fail);
      await assert.rejects(call(), { code: "store_mismatch" });
      assert.deepEqual(await states(options, staging), []);
    }
    assert.equal((await client.once(finished, assert.fail)()).length, 270_000);
    assert.equal(await client.once({ ...crashed, idempotent: true }, () => "done")(), "done");
  });

  it("retries a corrected command under its own key if the cluster does not know it", async () => {
    const options = withStore();
    await assert.rejects(client.once(options, () => Promise.reject(new NoEffect()))("typo"), NoEffect);
    const { key } = await client
      .once(
        options,
        crash,
      )("1.0")
      .catch((error) => error);
    const stranger = cluster.connect({ token: await cluster.token("orchestrator", "successor") });
    assert.equal(await stranger.once({ ...options, idempotent: true }, (_, { key }) => key)("1.0"), key);
  });

  it("has a result after the cluster has retired its key", async () => {
    const options = withStore();
    await client.once(options, () => "done")("1.0");
    const later = await withRejections((path) =>
      path === "/v1/operations" ? [422, "key_retired"] : undefined,
    );
    assert.equal(await later.once(options, assert.fail)("1.0"), "done");
    await assert.rejects(later.once(options, assert.fail)("2.0"), { code: "key_retired" });
  });

  it("prunes only old slots with a known outcome, which then run again", async () => {
    const finished = withStore();
    const [crashed, resolved] = [slotOn(), slotOn()].map((options) => ({
      ...options,
      store: finished.store,
    }));
    const store = new IntentStore(finished.store);
    const key = await store.key("key only");
    await client.once(finished, () => "first")();
    await assert.rejects(client.once(crashed, crash)());
    const { operation } = await client
      .once(resolved, crash)()
      .catch((error) => error);
    await client.resolveOperation(operation, { state: "succeeded", evidence: "checked" });
    await client.once(resolved, assert.fail)();
    assert.equal(await store.prune(600_000), 0);
    for (const file of files(finished)) utimesSync(file, 1000, 1000);
    // A copy of a store has its files in any order.
    for (const file of files(finished)) if (file.endsWith(".outcome.json")) utimesSync(file, 500, 500);
    const counts = await Promise.all([store.prune(600_000), store.prune(600_000)]);
    assert.equal(counts[0] + counts[1], 2);
    assert.equal(files(finished).length, 3);
    assert.equal(await store.key("key only"), key);
    await assert.rejects(client.once(crashed, assert.fail)(), { name: "OutcomeUnknown" });
    assert.equal(await client.once(finished, () => "second")(), "second");
    await assert.rejects(store.prune(), { name: "InvalidRequest" });
    assert.equal(await new IntentStore(join(finished.store, "missing")).prune(0), 0);
  });

  it("replays a slot whose pruning was interrupted, and finishes that later", async () => {
    const options = withStore();
    await client.once(options, () => "done")();
    const outcome = files(options).find((file) => file.endsWith(".outcome.json"));
    const interrupt = () => renameSync(outcome, outcome.replace("outcome.json", `pruning.0.${randomUUID()}`));
    interrupt();
    assert.equal(await client.once(options, assert.fail)(), "done");
    interrupt();
    for (const file of files(options)) utimesSync(file, 1000, 1000);
    await new IntentStore(options.store).prune(0);
    assert.deepEqual(files(options), []);
  });
});
