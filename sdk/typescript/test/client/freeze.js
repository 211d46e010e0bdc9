import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it, mock } from "node:test";
import { Frozen } from "ringfence";
import { SHORT_MS, until } from "../support/wait.js";
import { approve, approver, client, collect, newRun, newScope, queued, slotOn } from "./fixture.js";

const setFreeze = (frozen, scope) =>
  approver.request("POST", "/v1/freeze", { body: { frozen, reason: "drill", scopes: [scope] } });

function freezeOf(lease) {
  try {
    lease.check();
  } catch (error) {
    if (error instanceof Frozen) return error.reason;
    throw error;
  }
}

describe("a freeze", { concurrency: true, timeout: 300_000 }, () => {
  for (const grant of [true, false])
    it(`makes check() throw until it has ended, with grant: ${grant}`, async (t) => {
      const [scope, run] = [newScope(), await newRun(t)];
      const lease = await run.lease(scope, { ttlMs: SHORT_MS, grant });
      const other = await run.lease(newScope(), { ttlMs: SHORT_MS });
      await setFreeze(true, scope);
      await until("a renewal shows the freeze", () => freezeOf(lease) === "drill");
      other.check();
      await assert.rejects(lease.waitWhileFrozen({ signal: AbortSignal.timeout(200) }));

      await setFreeze(false, scope);
      await lease.waitWhileFrozen();
      lease.check();
    });

  it("keeps a new lease, job or step from starting", async (t) => {
    const [scope, run, work] = [newScope(), await newRun(t), mock.fn()];
    const held = async () => (await collect(client.leases({ scope: `${scope}/**`, state: "held" }))).length;

    await client.take(
      await client.assignJob(randomUUID(), `${scope}/early`),
      { ttlMs: SHORT_MS },
      async (job) => {
        await setFreeze(true, scope);
        const calls = [
          run.lease(scope, { grant: false }, work),
          client.take(await client.assignJob(randomUUID(), `${scope}/late`), work),
        ];
        await until("a renewal shows the freeze", () => freezeOf(job));
        calls.push(job.step("draft", null, work, { rerunnable: true }));

        // An aborted wait releases its lease.
        await assert.rejects(run.lease(`${scope}/aborted`, { signal: AbortSignal.timeout(1000) }));
        await until("only the waiting calls hold leases", async () => (await held()) === 3);
        assert.equal(work.mock.callCount(), 0);

        await setFreeze(false, scope);
        await Promise.all(calls);
      },
    );
    assert.equal(work.mock.callCount(), 3);
  });

  it("makes a run-once function ask again for the approval of the same operation", async () => {
    const [options, work, asked] = [slotOn(newScope(), "add"), mock.fn(), []];
    const onApproval = async (approval) => {
      if (asked.push(approval.operation_id) > 1) return approve(approval);
      await setFreeze(true, options.resource);
      await setFreeze(false, options.resource);
    };
    await client.once({ ...options, onApproval }, work)("bob");
    assert.deepEqual([asked, work.mock.callCount()], [[asked[0], asked[0]], 1]);
  });

  it("keeps a run that waits in `once` beyond its lifetime", async () => {
    const options = slotOn();
    await setFreeze(true, options.resource);
    const run = await client.run("waits", { lifetimeMs: SHORT_MS });
    const called = run.once(options, () => "done")();
    const later = await client.run("idle", { lifetimeMs: SHORT_MS + 1000 });
    await until("a later run has expired", async () => (await client.getRun(later.id)).state === "expired");

    await setFreeze(false, options.resource);
    assert.equal(await called, "done");
    await run.end();
  });

  it("keeps a job and a run-once function in the queue beyond their waits", async (t) => {
    const [scope, work] = [newScope(), mock.fn()];
    const first = await (await newRun(t)).lease(scope);
    const called = client.once({ ...slotOn(scope), waitMs: SHORT_MS }, work)();
    await queued(scope, 1);
    await setFreeze(true, scope);
    const assigned = client.assignJob(randomUUID(), scope, { waitMs: 1000 });
    await queued(scope, 2);

    // The function gets the lease, but does not start. The job's client would give up 2 s after its wait.
    await first.release();
    await until("the job has waited for long", async () =>
      (await collect(client.leases({ scope, state: "waiting" }))).some((lease) => lease.waited_ms > SHORT_MS),
    );
    assert.equal(work.mock.callCount(), 0);

    await setFreeze(false, scope);
    await client.take(await assigned, () => assert.equal(work.mock.callCount(), 1));
    await called;
  });
});
