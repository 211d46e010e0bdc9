import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it, mock } from "node:test";
import { Failed, guardFetch, NoEffect } from "ringfence";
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
  throughProxy,
  versionOf,
  mustNotRun,
} from "./fixture.js";

const write =
  ({ url, request }) =>
  async (_, attempt) =>
    (await guardFetch(attempt)(url, request)).json();

function plainWrite() {
  const options = slotOn();
  return { options, url: membersUrl(options.resource), request: creation() };
}

async function approvedWrite() {
  const options = { ...slotOn(await newGroup(), "add"), expectedVersion: "1" };
  return {
    options,
    command: "bob",
    url: membersUrl(options.resource),
    request: json("POST", { member: "bob" }),
  };
}

/** Ends the lease of the crashed process after `meanwhile`, because a short TTL could expire before the crash. */
async function crash(t, call, at, meanwhile) {
  const child = agent(t, "crashing", { ...call, at });
  assert.deepEqual(await child.exited, [null, "SIGKILL"], child.output);
  const { holders } = await client.getResource(call.options.resource);
  await meanwhile?.();
  for (const { lease, fence } of holders) await client.revokeLease(lease, fence, "crashed");
}

describe("run once", { concurrency: 4, timeout: 300_000 }, () => {
  const owners = {
    client: () => client,
    run: (t) => newRun(t),
    lease: async (t, scope) => (await newRun(t)).lease(scope),
  };
  for (const [name, owner] of Object.entries(owners)) {
    it(`executes one of several concurrent calls of a ${name}`, async (t) => {
      const [options, work] = [slotOn(), mock.fn(({ n }) => n + 1)];
      const call = (await owner(t, options.resource)).once({ ...options, slot: ({ id }) => id }, work);
      const input = { id: options.slot, n: 1 };
      assert.deepEqual(await Promise.all([call(input), call(input), call(input)]), [2, 2, 2]);
      await assert.rejects(call({ ...input, n: 2 }), { code: "fingerprint_conflict" });
      assert.equal(work.mock.callCount(), 1);
      assert.deepEqual(await states(options), ["succeeded"]);
    });
  }

  it("survives a lost response at every step", async () => {
    const [seen, options, work] = [new Set(), slotOn(), mock.fn(() => "done")];
    const { client, sent } = await throughProxy(({ path }) => !seen.has(path) && seen.add(path));
    assert.equal(await client.once(options, work)(), "done");
    for (const step of ["/v1/runs", "/v1/operations", "/v1/leases", "/start", "/complete"])
      assert.ok(sent([...seen].find((path) => path.endsWith(step))).length > 1, `${step} was sent again`);
    assert.equal(work.mock.callCount(), 1);
    assert.deepEqual(await states(options), ["succeeded"]);
  });

  it("replays a declared failure", async () => {
    const options = slotOn();
    const failure = { name: "Failed", message: "declined" };
    await assert.rejects(client.once(options, () => Promise.reject(new Failed("declined")))(), failure);
    await assert.rejects(client.once(options, mustNotRun)(), failure);
    assert.deepEqual(await states(options), ["failed"]);
  });

  it("treats any other error as unknown, even if a retry is rejected", async () => {
    const [options, cause] = [slotOn(), new RangeError()];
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
    const options = slotOn();
    await client.once(options, async (_, { lease, signal }) => {
      await Promise.all([once(signal, "abort"), client.revokeLease(lease.id, lease.fence, "test")]);
    })();
    assert.deepEqual(await states(options), ["succeeded"]);
  });

  it("shares a result by business key, unless it is too large for the cluster", async () => {
    const elsewhere = (options) => client.once({ ...options, slot: `${options.slot}-other` }, mustNotRun)();
    const [small, large] = [slotOn(), slotOn()].map((options) => ({ ...options, businessKey: "alert-7" }));
    await client.once(small, () => "done")();
    assert.equal(await elsewhere(small), "done");
    await client.once(large, () => "x".repeat(270_000))();
    await assert.rejects(elsewhere(large), { code: "answer_too_large" });
  });

  it("rejects the slot of another principal, and names its owner", async () => {
    const stranger = cluster.connect({ token: await cluster.token("orchestrator", "renamed") });
    const options = slotOn();
    await client.once(options, () => "done")();
    await assert.rejects(stranger.once(options, mustNotRun)(), {
      name: "Forbidden",
      message: /belongs to orchestrator:/,
    });
  });

  it("performs an approved write at a guarded target, in a later run", async (t) => {
    const call = await approvedWrite();
    await assert.rejects(
      client.run("first", (run) => run.once({ ...call.options, approvalWaitMs: 0 }, mustNotRun)("bob")),
      { name: "ApprovalPending" },
    );
    const add = (await newRun(t)).once({ ...call.options, onApproval: approve }, write(call));
    assert.deepEqual(await add("bob"), { members: ["ann", "bob"] });
  });

  it("stops waiting for approval on abort or denial", async () => {
    const [options, controller] = [slotOn(newScope(), "add"), new AbortController()];
    const call = (onApproval, signal) =>
      client.once({ ...options, onApproval }, mustNotRun)("bob", { signal });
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
    const error = await again().then(mustNotRun, (error) => error);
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
    const pending = client.once({ ...call.options, onApproval: approve }, () =>
      Promise.reject(new NoEffect()),
    );
    await assert.rejects(pending("bob"), NoEffect);
    await crash(t, call, "start");
    const again = client.once({ ...call.options, idempotent: true }, write(call));
    assert.deepEqual(await again("bob"), { members: ["ann", "bob"] });
    assert.deepEqual(await states(call.options), ["succeeded"]);
  });

  it("does not run again after a crash before the report", async (t) => {
    const [call, { client: next, sent }] = [plainWrite(), await throughProxy()];
    let again;
    await crash(t, call, "report", () => {
      again = next
        .once(call.options, mustNotRun)()
        .catch((error) => error);
      return until("the next call has claimed the slot", () => sent("/v1/operations").length > 0);
    });
    assert.equal((await again).name, "OutcomeUnknown");
  });
});
