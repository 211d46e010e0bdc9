import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it, mock } from "node:test";
import { Failed, guardFetch, IntentStore, NoEffect } from "ringfence";
import { until } from "../support/wait.js";
import {
  agent,
  approve,
  approver,
  assertFree,
  client,
  cluster,
  collect,
  creation,
  json,
  membersUrl,
  newGroup,
  newRun,
  newScope,
  slotOn,
  states,
  store,
  throughProxy,
  versionOf,
} from "./fixture.js";

const intent = (resource, action) => ({ ...slotOn(resource, action), store });
const write =
  ({ url, request }) =>
  async (_, attempt) =>
    (await guardFetch(attempt)(url, request)).json();

function plainWrite() {
  const options = intent();
  return { options, url: membersUrl(options.resource), request: creation() };
}

async function approvedWrite() {
  const options = { ...intent(await newGroup(), "add"), expectedVersion: "1" };
  return {
    options,
    command: "bob",
    url: membersUrl(options.resource),
    request: json("POST", { member: "bob" }),
  };
}

async function crash(t, call, at) {
  const child = agent(t, "crashing", { ...call, at });
  assert.deepEqual(await child.exited, [null, "SIGKILL"], child.output);
}

describe("run once", { concurrency: 4, timeout: 300_000 }, () => {
  const owners = {
    client: () => client,
    run: (t) => newRun(t),
    lease: async (t, scope) => (await newRun(t)).lease(scope),
  };
  for (const [name, owner] of Object.entries(owners)) {
    it(`executes one of several concurrent calls of a ${name}`, async (t) => {
      const [options, work] = [intent(), mock.fn(({ n }) => n + 1)];
      const call = (await owner(t, options.resource)).once({ ...options, slot: ({ id }) => id }, work);
      const input = { id: options.slot, n: 1 };
      assert.deepEqual(await Promise.all([call(input), call(input), call(input)]), [2, 2, 2]);
      await assert.rejects(call({ ...input, n: 2 }), { code: "fingerprint_conflict" });
      assert.equal(work.mock.callCount(), 1);
      assert.deepEqual(await states(options), ["succeeded"]);
    });
  }

  it("survives a lost response at every step", async () => {
    const [seen, options, work] = [new Set(), intent(), mock.fn(() => "done")];
    const { client, sent } = await throughProxy(({ path }) => !seen.has(path) && seen.add(path));
    assert.equal(await client.once(options, work)(), "done");
    for (const step of ["/v1/runs", "/v1/operations", "/v1/leases", "/start", "/complete"])
      assert.ok(sent([...seen].find((path) => path.endsWith(step))).length > 1, `${step} was sent again`);
    assert.equal(work.mock.callCount(), 1);
    assert.deepEqual(await states(options), ["succeeded"]);
  });

  it("replays a declared failure", async () => {
    const options = intent();
    const failure = { name: "Failed", message: "declined" };
    await assert.rejects(client.once(options, () => Promise.reject(new Failed("declined")))(), failure);
    await assert.rejects(client.once(options, assert.fail)(), failure);
    assert.deepEqual(await states(options), ["failed"]);
  });

  it("treats any other error as unknown, even if a retry is rejected", async () => {
    const [options, cause] = [intent(), new RangeError()];
    await assert.rejects(client.once(options, () => Promise.reject(cause))(), {
      name: "OutcomeUnknown",
      cause,
    });
    const retry = client.once({ ...options, idempotent: true }, () => Promise.reject(new Failed("401")));
    await assert.rejects(retry(), { name: "OutcomeUnknown" });
    assert.deepEqual(await states(options), ["unknown"]);
    await assertFree(options.resource);
  });

  it("records a result that arrives after the lease is lost", async () => {
    const options = intent();
    await client.once(options, async (_, { lease, signal }) => {
      await Promise.all([once(signal, "abort"), client.revokeLease(lease.id, lease.fence, "test")]);
    })();
    assert.deepEqual(await states(options), ["succeeded"]);
  });

  it("shares a result by business key, unless it is too large for the cluster", async () => {
    const elsewhere = (options) => client.once({ ...options, store: `${store}-other` }, assert.fail)();
    const [small, large] = [intent(), intent()].map((options) => ({ ...options, businessKey: "alert-7" }));
    await client.once(small, () => "done")();
    assert.equal(await elsewhere(small), "done");
    await client.once(large, () => "x".repeat(270_000))();
    assert.equal((await client.once(large, assert.fail)()).length, 270_000);
    await assert.rejects(elsewhere(large), { code: "answer_too_large" });
  });

  it("does not execute again if the cluster does not know the key", async () => {
    const stranger = cluster.connect({ token: await cluster.token("orchestrator", "renamed") });
    const [finished, interrupted, work] = [intent(), intent(), mock.fn()];
    await client.once(finished, () => "done")();
    await assert.rejects(client.once(interrupted, () => Promise.reject(new RangeError()))());
    assert.equal(await stranger.once(finished, work)(), "done");
    await assert.rejects(stranger.once(interrupted, work)(), { name: "OutcomeUnknown" });
    assert.equal(work.mock.callCount(), 0);
  });

  it("does not replace a corrupt key", async () => {
    const intents = new IntentStore(`${store}-corrupt`);
    assert.equal(await intents.key("../slot"), await intents.key("../slot"));
    writeFileSync(join(intents.directory, readdirSync(intents.directory)[0]), "");
    await assert.rejects(intents.key("../slot"), { code: "intent_store" });
  });

  it("performs an approved write at a guarded target, in a later run", async (t) => {
    const call = await approvedWrite();
    await assert.rejects(
      client.run("first", (run) => run.once({ ...call.options, approvalWaitMs: 0 }, assert.fail)("bob")),
      { name: "ApprovalPending" },
    );
    const add = (await newRun(t)).once({ ...call.options, onApproval: approve }, write(call));
    assert.deepEqual(await add("bob"), { members: ["ann", "bob"] });
  });

  it("stops waiting for approval on abort or denial", async () => {
    const [options, controller] = [intent(newScope(), "add"), new AbortController()];
    const call = (onApproval, signal) =>
      client.once({ ...options, onApproval }, assert.fail)("bob", { signal });
    await assert.rejects(
      call(() => controller.abort(), controller.signal),
      { name: "AbortError" },
    );
    await assert.rejects(
      call(({ id }) => approver.deny(id, "change freeze")),
      { name: "ApprovalDenied", message: /change freeze/ },
    );
  });

  it("reports a crash after the effect as unknown until it is resolved", async (t) => {
    const [call, work] = [plainWrite(), mock.fn()];
    await crash(t, call, "effect");
    const again = client.once(call.options, work);
    const error = await again().then(assert.fail, (error) => error);
    assert.equal(error.name, "OutcomeUnknown");
    await client.resolveOperation(error.operation, {
      state: "succeeded",
      evidence: { version: 1 },
      result: { body: "checked" },
    });
    assert.equal(await again(), "checked");
    assert.equal(work.mock.callCount(), 0);
  });

  it("finishes an idempotent write after crashes before approval and after the effect", async (t) => {
    const call = await approvedWrite();
    await crash(t, call, "approval");
    const [{ approval }] = await collect(client.operations({ resource: call.options.resource }));
    await approve(await approver.getApproval(approval));
    await crash(t, call, "effect");
    const again = client.once({ ...call.options, idempotent: true }, write(call));
    assert.deepEqual(await again("bob"), { members: ["ann", "bob"] });
    assert.equal(await versionOf(call.options.resource), '"2"');
    assert.deepEqual(await states(call.options), ["succeeded"]);
  });

  it("performs an approved idempotent write that had not reached its target before a crash", async (t) => {
    const call = await approvedWrite();
    delete call.options.store;
    const pending = client.once({ ...call.options, onApproval: approve }, () =>
      Promise.reject(new NoEffect()),
    );
    await assert.rejects(pending("bob"), NoEffect);
    await crash(t, call, "start");
    const again = client.once({ ...call.options, idempotent: true }, write(call));
    assert.deepEqual(await again("bob"), { members: ["ann", "bob"] });
    assert.deepEqual(await states(call.options), ["succeeded"]);
  });

  for (const expired of [false, true]) {
    it(`reports a stored result after a crash, ${expired ? "after" : "before"} the lease expires`, async (t) => {
      const call = plainWrite();
      await crash(t, call, "report");
      if (expired)
        await until("the lease expires", async () => (await states(call.options))[0] === "unknown");
      assert.deepEqual(await client.once(call.options, assert.fail)(), { members: ["ann"] });
      assert.deepEqual(await states(call.options), ["succeeded"]);
    });
  }
});
