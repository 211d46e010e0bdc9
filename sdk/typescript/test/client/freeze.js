import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it, mock } from "node:test";
import { until } from "../support/wait.js";
import { approve, approver, client, collect, newRun, newScope, queued, slotOn } from "./fixture.js";

const setFreeze = (frozen, scope) =>
  approver.request("POST", "/v1/freeze", { body: { frozen, reason: "drill", scopes: [scope] } });

describe("a freeze", () => {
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

  it("keeps a job and a run-once function in the queue beyond their waits", async (t) => {
    const [scope, work] = [newScope(), mock.fn()];
    const first = await (await newRun(t)).lease(scope);
    const called = client.once({ ...slotOn(scope), waitMs: 2000 }, work)();
    await queued(scope, 1);
    await setFreeze(true, scope);
    const assigned = client.assignJob(randomUUID(), scope, { waitMs: 1000 });
    await queued(scope, 2);

    // The function gets the lease, but does not start. The job's client would give up 2 s after its wait.
    await first.release();
    await until("the job has waited for long", async () =>
      (await collect(client.leases({ scope, state: "waiting" }))).some((lease) => lease.waited_ms > 3500),
    );
    assert.equal(work.mock.callCount(), 0);

    await setFreeze(false, scope);
    await client.take(await assigned, () => assert.equal(work.mock.callCount(), 1));
    await called;
  });
});
