import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { before, describe, it, mock } from "node:test";
import { NoEffect } from "ringfence";
import { SHORT_MS, until } from "../support/wait.js";
import {
  agent,
  approve,
  approver,
  client,
  cluster,
  collect,
  newRun,
  newScope,
  queued,
  slotOn,
  states,
  throughProxy,
  withRejections,
  mustNotRun,
} from "./fixture.js";

const throwing = (error) => () => Promise.reject(error);
const declined = throwing(new NoEffect("try again"));
const operations = ({ resource }) => collect(client.operations({ resource }));

async function assertCallableAgain(options) {
  assert.deepEqual(await states(options), ["queued"]);
  assert.equal(await client.once({ ...options, approvalWaitMs: 0 }, () => "done")(), "done");
  assert.deepEqual(await states(options), ["succeeded"]);
}

describe("an attempt without effect", { concurrency: 4, timeout: 120_000 }, () => {
  const interrupt = Object.assign(new Error(), { name: "GraphInterrupt", interrupts: [] });
  const declared = Object.assign(new RangeError(), { code: "write_set_conflict" });
  for (const error of [new NoEffect(), interrupt, declared]) {
    it(`keeps its slot and approval after ${error.name}`, async () => {
      const options = slotOn(newScope(), "add");
      const noEffect = (error) => error === declared || error === interrupt;
      const call = client.once({ ...options, noEffect, onApproval: approve }, throwing(error));
      assert.equal(await call().catch((error) => error), error);
      await assertCallableAgain(options);
    });
  }

  it("keeps its slot if the call is aborted during the start", async () => {
    const [options, controller] = [slotOn(), new AbortController()];
    const { client } = await throughProxy(({ path }) => path.endsWith("/start") && controller.abort());
    const call = client.once(options, mustNotRun);
    await assert.rejects(call(undefined, { signal: controller.signal }), { name: "AbortError" });
    await assertCallableAgain(options);
  });

  it("keeps its slot if the lease is lost and the response to the start with it", async (t) => {
    const options = slotOn();
    let lease, revoked;
    const { client: lossy } = await throughProxy(async ({ path }) => {
      if (!path.endsWith("/start") || revoked) return false;
      return (revoked = client.revokeLease(lease.id, lease.fence, "test"));
    });
    lease = await (await newRun(t, lossy)).lease(options.resource);
    await assert.rejects(lease.once(options, mustNotRun)(), { name: "LeaseLost" });
    await assertCallableAgain(options);
  });

  it("keeps its slot if every response to the start is lost", async () => {
    const options = slotOn();
    const { client } = await throughProxy(({ path }) => path.endsWith("/start"), { timeoutMs: SHORT_MS });
    await assert.rejects(client.once(options, mustNotRun)(), { name: "Unavailable" });
    await assertCallableAgain(options);
  });

  it("is succeeded by a corrected command, and does not run again", async () => {
    const options = slotOn();
    await assert.rejects(client.once(options, declined)("typo"), NoEffect);
    const [{ id, key }] = await operations(options);
    const work = mock.fn((_, attempt) => attempt.key);
    const call = client.once(options, work);
    const successor = `once-${createHash("sha256")
      .update(JSON.stringify([key, id]))
      .digest("hex")}`;
    assert.deepEqual(await Promise.all([call("1.0"), call("1.0")]), [successor, successor]);
    for (const other of ["typo", "2.0"]) await assert.rejects(call(other), { code: "fingerprint_conflict" });
    assert.equal(work.mock.callCount(), 1);
  });

  it("can return to an earlier command, which then runs once", async (t) => {
    const [options, work] = [slotOn(), mock.fn((input) => input)];
    for (const input of "ABAB") await assert.rejects(client.once(options, declined)(input), NoEffect);
    const call = client.once(options, work);
    assert.deepEqual([await call("A"), await call("A"), work.mock.callCount()], ["A", "A", 1]);
    await assert.rejects(call("B"), { code: "fingerprint_conflict" });
    const replaying = agent(t, "crashing", { options, command: "A", at: "start" });
    assert.deepEqual([await replaying.exited, replaying.output], [[0, null], ""]);
  });

  it("can return to a command that another process has replaced", async () => {
    const options = slotOn();
    await assert.rejects(client.once(options, declined)("A"), NoEffect);
    const [{ id }] = await operations(options);
    await client.request("POST", `/v1/operations/${id}/cancel`, { body: { replaced: true } });
    assert.equal(await client.once(options, (input) => input)("A"), "A");
  });

  it("cannot return to a command that a person has canceled", async () => {
    const options = slotOn();
    const call = client.once(options, declined);
    await assert.rejects(call("A"), NoEffect);
    await client.cancelOperation((await operations(options))[0].id);
    await assert.rejects(call("B"), NoEffect);
    await assert.rejects(call("A"), { code: "fingerprint_conflict" });
  });

  it("is not replaced while it waits for its lease", async (t) => {
    const options = slotOn();
    const blocker = await (await newRun(t)).lease(options.resource);
    const pay = client.once({ ...options, waitMs: 60_000 }, (amount) => amount);
    const first = pay(5);
    await queued(options.resource, 1);
    const impatient = client.once({ ...options, waitMs: 0 }, mustNotRun);
    await assert.rejects(impatient(500), { code: "fingerprint_conflict" });
    await assert.rejects(pay(500), { code: "fingerprint_conflict" });
    await blocker.release();
    assert.equal(await first, 5);
  });

  it("does not disprove an earlier attempt or an outer function", async () => {
    const [retried, outer, inner] = [slotOn(), slotOn(), slotOn()];
    const unknown = { name: "OutcomeUnknown" };
    await assert.rejects(client.once(retried, throwing(new RangeError()))(), unknown);
    await assert.rejects(client.once({ ...retried, idempotent: true }, declined)(), unknown);
    await assert.rejects(client.once(outer, () => client.once(inner, declined)())(), unknown);
    const all = await Promise.all([retried, outer, inner].map((options) => states(options)));
    assert.deepEqual(all, [["unknown"], ["unknown"], ["queued"]]);
  });

  it("is unknown if it cannot be requeued, until an idempotent retry has resumed it", async () => {
    const options = slotOn();
    const rejecting = await withRejections((path) =>
      /requeue|resume/.test(path) ? [409, "invalid_transition"] : undefined,
    );
    await assert.rejects(rejecting.once(options, declined)(), NoEffect);
    assert.deepEqual(await states(options), ["unknown"]);

    const retry = (owner) => owner.once({ ...options, idempotent: true }, () => "done")();
    await assert.rejects(retry(rejecting), { name: "OutcomeUnknown", message: /cannot be resumed/ });
    assert.equal(await retry(client), "done");
    assert.deepEqual(await states(options), ["succeeded"]);
  });
});

describe("a run-once slot", { concurrency: 4, timeout: 120_000 }, () => {
  it("is not taken from a process that waits for the lease, until that process has died", async (t) => {
    const options = slotOn();
    const blocker = await (await newRun(t)).lease(options.resource);
    const child = agent(t, "crashing", { options, command: 5 });
    await queued(options.resource, 1);
    const pay = (owner) => owner.once({ ...options, waitMs: 0 }, (amount) => amount)(500);
    for (const owner of [client, await newRun(t)])
      await assert.rejects(pay(owner), { code: "fingerprint_conflict" });
    await child.kill();
    await queued(options.resource, 0);
    await blocker.release();
    assert.equal(await pay(client), 500);
  });

  it("is not taken from an approver, and stays canceled for the same command", async () => {
    const options = slotOn(newScope(), "add");
    const call = client.once({ ...options, approvalWaitMs: 0 }, mustNotRun);
    const { operation } = await call("bob").catch((error) => error);
    await assert.rejects(call("eve"), { code: "fingerprint_conflict" });
    const waiting = client.once(
      { ...options, onApproval: () => client.cancelOperation(operation) },
      mustNotRun,
    );
    await assert.rejects(waiting("bob"), { code: "canceled" });
    await assert.rejects(call("bob"), { code: "canceled" });
    await assert.rejects(call("eve"), { name: "ApprovalPending" });
  });
});

describe("a nested run-once call", { concurrency: 4, timeout: 120_000 }, () => {
  const inner = (owner, resource) =>
    owner.once({ ...slotOn(resource, "notify"), waitMs: 60_000 }, () => "done")();

  for (const [name, ownerOf] of Object.entries({ client: () => client, run: newRun }))
    it(`of a ${name} does not wait for its own caller`, async (t) => {
      const [owner, options] = [await ownerOf(t), slotOn()];
      const outer = owner.once(options, () => inner(owner, options.resource).catch(String));
      assert.match(await outer(), /its own caller/);
      assert.equal(await inner(owner, options.resource), "done");
    });

  it("runs under a shared lease, or after a caller that does not await it", async (t) => {
    const [shared, detached] = [slotOn(), slotOn()];
    const lease = await (await newRun(t)).lease(shared.resource);
    assert.equal(await lease.once(shared, () => inner(lease, shared.resource))(), "done");
    let later;
    await client.once(detached, () => void (later = inner(client, detached.resource)))();
    assert.equal(await later, "done");
  });

  it("waits for another holder", async (t) => {
    const scope = newScope();
    const blocker = await (await newRun(t)).lease(scope);
    const result = client.once(slotOn(), () => inner(client, scope))();
    await queued(scope, 1);
    await blocker.release();
    assert.equal(await result, "done");
  });
});

describe("a business key", { concurrency: 4, timeout: 120_000 }, () => {
  let rival;
  before(async () => (rival = cluster.connect({ token: await cluster.token("orchestrator", "rival") })));
  const shared = (action) => ({ ...slotOn(newScope(), action), businessKey: "alert-7", ttlMs: SHORT_MS });
  const abandon = (owner, { resource, action, businessKey }) =>
    owner.createOperation(randomUUID(), { resource, action, command: "bob", business_key: businessKey });

  it("lets its principal execute an abandoned operation, with its key and approval", async () => {
    const options = shared("add");
    const { key, approval } = await abandon(client, options);
    await approve(await approver.getApproval(approval));
    assert.equal(await client.once({ ...options, waitMs: 0 }, (_, { key }) => key)("bob"), key);
    assert.deepEqual(await states(options), ["succeeded"]);
  });

  it("is taken from another principal that has abandoned it, who then gets the result", async () => {
    const options = shared();
    await assert.rejects(rival.once(options, declined)("bob"), NoEffect);
    assert.equal(await client.once({ ...options, waitMs: 60_000 }, () => "done")("bob"), "done");
    assert.deepEqual(await states(options), ["canceled", "succeeded"]);
    assert.equal(await rival.once(options, mustNotRun)("bob"), "done");
  });

  it("is not taken from an owner that waits for the lease", async (t) => {
    const options = shared();
    const blocker = await (await newRun(t)).lease(options.resource);
    const owner = rival.once(options, () => "owner")("bob");
    await queued(options.resource, 1);
    const follower = client.once(options, mustNotRun)("bob");
    await queued(options.resource, 2);
    await blocker.release();
    assert.deepEqual(await Promise.all([owner, follower]), ["owner", "owner"]);
  });

  it("shares a denial, but not a cancellation", async () => {
    for (const denied of [true, false]) {
      const options = shared("add");
      const { id, approval } = await abandon(rival, options);
      const { client, sent } = await throughProxy();
      const call = client.once({ ...options, onApproval: approve }, () => "done");
      const result = call("bob").catch((error) => error.name);
      await until("the caller follows the operation", () => sent(`/v1/operations/${id}`).length > 0);
      await (denied ? approver.deny(approval, "change freeze") : rival.cancelOperation(id));
      assert.equal(await result, denied ? "ApprovalDenied" : "done");
    }
  });
});
