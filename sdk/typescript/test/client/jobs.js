import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { before, describe, it, mock } from "node:test";
import { AssignmentError, AssignmentFinished, ForeignAssignment } from "ringfence";
import { FailedTakes } from "../../dist/job/cancel.js";
import { assertFree, client, cluster, newRun, newScope, queued, slotOn, throughProxy } from "./fixture.js";

async function assigned(options) {
  const [job, scope] = [randomUUID(), newScope()];
  return {
    job,
    scope,
    jobId: await client.assignJob(job, scope, { workers: ["worker-*"], ...options }),
  };
}

/** Does `work` as a worker that then fails. */
function failAfter(jobId, work) {
  const failing = async (lease) => {
    await work(lease);
    throw new RangeError();
  };
  return assert.rejects(client.take(jobId, failing), RangeError);
}

describe("a job", { concurrency: 4, timeout: 120_000 }, () => {
  let worker;
  before(async () => (worker = cluster.connect({ token: await cluster.token("worker", "worker-1") })));

  it("reserves its write set until a worker has finished it", async () => {
    const { job, scope, jobId } = await assigned();
    assert.equal(await client.assignJob(job, scope, { workers: ["worker-*"] }), jobId);
    await assert.rejects(client.assignJob(randomUUID(), scope), { code: "write_set_conflict" });
    const next = client.assignJob(randomUUID(), scope, { waitMs: Infinity });
    await queued(scope, 1);
    await failAfter(jobId, () => {});
    assert.equal(await worker.take(jobId, (lease) => lease.job), job);
    await assert.rejects(worker.take(jobId, assert.fail), AssignmentFinished);
    await client.cancelAssignment(jobId);
    await assert.rejects(worker.take(await next, assert.fail), AssignmentError);
    await client.take(await next, () => {});
    await assertFree(scope);
  });

  it("runs a run-once function once on all workers", async () => {
    const { scope, jobId } = await assigned();
    const work = mock.fn(() => "paid");
    const pay = (owner) => async (lease) => {
      await lease.resume();
      return owner.once({ ...slotOn(scope), waitMs: 0 }, work)();
    };
    await failAfter(jobId, pay(client));
    assert.equal(await worker.take(jobId, pay(worker)), "paid");
    assert.equal(work.mock.callCount(), 1);
  });

  it("survives the loss of each response", async () => {
    const { client: lossy, sent } = await throughProxy(
      ({ path }) => path.includes("/assignments") && sent(path).length === 1,
    );
    const scope = newScope();
    assert.equal(await lossy.take(await lossy.assignJob(randomUUID(), scope), () => "done"), "done");
    await assertFree(scope);
  });

  it("expires if no worker takes it", async (t) => {
    const { scope, jobId } = await assigned({ expiresInMs: 1000 });
    await (await newRun(t)).lease(scope, { waitMs: 60_000 });
    await assert.rejects(worker.take(jobId, assert.fail), { name: "AssignmentExpired" });
    await client.cancelAssignment(jobId);
  });

  it("is remembered after a failed take only while it is among the latest", () => {
    const takes = new FailedTakes([...Array(10_000).keys(), 0, 10_000]);
    assert.deepEqual([takes.size, takes.has(0), takes.has(1)], [10_000, true, false]);
  });

  it("is of no use to another worker or tenant", async (t) => {
    const { jobId } = await assigned();
    for (const identity of [["stranger"], ["worker-1", "elsewhere"]]) {
      const other = cluster.connect({ token: await cluster.token("orchestrator", ...identity) });
      await assert.rejects(other.take(jobId, assert.fail), ForeignAssignment);
    }
    for (const text of ["", "../runs", undefined, (await newRun(t)).id])
      await assert.rejects(worker.take(text, assert.fail), ForeignAssignment);
    await worker.take(jobId, () => {});
  });
});
