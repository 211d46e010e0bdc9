import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { before, describe, it, mock } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  AssignmentCanceled,
  AssignmentError,
  AssignmentFinished,
  ForeignAssignment,
  guardFetch,
} from "ringfence";
import { FailedTakes } from "../../dist/job/cancel.js";
import { serve } from "../support/servers.js";
import {
  agent,
  assertFree,
  client,
  cluster,
  creation,
  json,
  keep,
  membersUrl,
  newRun,
  newScope,
  queued,
  slotOn,
  throughProxy,
  versionOf,
} from "./fixture.js";

async function assigned(options) {
  const [job, scope] = [randomUUID(), newScope()];
  return { job, scope, assignment: await client.assign(job, scope, { workers: ["worker-*"], ...options }) };
}

/** Does `work` as a worker that then fails. */
function failAfter(assignment, work) {
  const failing = async (lease) => {
    await work(lease);
    throw new RangeError();
  };
  return assert.rejects(client.take(assignment, failing), RangeError);
}

describe("an assignment", { concurrency: 4, timeout: 120_000 }, () => {
  let worker;
  before(async () => (worker = cluster.connect({ token: await cluster.token("orchestrator", "worker-1") })));

  it("reserves its write set until a worker has finished it", async () => {
    const { job, scope, assignment } = await assigned();
    assert.equal(await client.assign(job, scope, { workers: ["worker-*"] }), assignment);
    await assert.rejects(client.assign(randomUUID(), scope), { code: "write_set_conflict" });
    const next = client.assign(randomUUID(), scope, { waitMs: Infinity });
    await queued(scope, 1);
    await failAfter(assignment, () => {});
    assert.equal(await worker.take(assignment, (lease) => lease.job), job);
    await assert.rejects(worker.take(assignment, assert.fail), AssignmentFinished);
    await client.cancelAssignment(assignment);
    await assert.rejects(worker.take(await next, assert.fail), AssignmentError);
    await client.take(await next, () => {});
    await assertFree(scope);
  });

  it("fences out the first worker if it is delivered twice", async () => {
    const { scope, assignment } = await assigned();
    const first = client.take(assignment, async ({ fence, grant }) => {
      await worker.take(assignment, async (second) => {
        assert.ok(second.fence > fence);
        assert.equal((await guardFetch(second)(membersUrl(scope), creation())).status, 200);
      });
      const headers = { "Ringfence-Grant": grant, "Idempotency-Key": randomUUID(), "If-Match": '"1"' };
      const late = await fetch(membersUrl(scope), json("PUT", { members: ["eve"] }, headers));
      assert.equal((await late.json()).error, "stale_fence");
    });
    await assert.rejects(first, { name: "LeaseLost" });
  });

  it("replays a killed worker's write under another token", async (t) => {
    const { scope, assignment } = await assigned();
    await agent(t, "killedWorker", { assignment, url: membersUrl(scope), request: creation() }).exited;
    const response = await worker.take(assignment, (lease) =>
      guardFetch(lease)(membersUrl(scope), creation()),
    );
    assert.equal(response.headers.get("Idempotency-Replayed"), "true");
    assert.equal(await versionOf(scope), '"1"');
  });

  it("runs a run-once function once on all workers, inside and outside its write set", async () => {
    const { scope, assignment } = await assigned();
    const [slots, work] = [[slotOn(scope), slotOn()], mock.fn(() => "paid")];
    const pay = (owner) => Promise.all(slots.map((slot) => owner.once({ ...slot, waitMs: 0 }, work)()));
    await failAfter(assignment, () => pay(client));
    assert.deepEqual(await worker.take(assignment, () => pay(worker)), ["paid", "paid"]);
    assert.equal(work.mock.callCount(), 2);
  });

  it("survives the loss of each response", async () => {
    const { client: lossy, sent } = await throughProxy(
      ({ path }) => path.includes("/assignments") && sent(path).length === 1,
    );
    const scope = newScope();
    assert.equal(await lossy.take(await lossy.assign(randomUUID(), scope), () => "done"), "done");
    await assertFree(scope);
  });

  it("expires if no worker takes it", async (t) => {
    const { scope, assignment } = await assigned({ expiresInMs: 1000 });
    await (await newRun(t)).lease(scope, { waitMs: 60_000 });
    await assert.rejects(worker.take(assignment, assert.fail), { name: "AssignmentExpired" });
    await client.cancelAssignment(assignment);
  });

  it("is remembered after a failed take only while it is among the latest", () => {
    const takes = new FailedTakes([...Array(10_000).keys(), 0, 10_000]);
    assert.deepEqual([takes.size, takes.has(0), takes.has(1)], [10_000, true, false]);
  });

  it("stops its worker if it is canceled", async () => {
    const { scope, assignment } = await assigned();
    const working = worker.take(assignment, async ({ signal }) => {
      await client.cancelAssignment(assignment);
      await sleep(60_000, undefined, { signal });
    });
    await assert.rejects(working, { name: "LeaseLost" });
    await assert.rejects(worker.take(assignment, assert.fail), AssignmentCanceled);
    await assertFree(scope);
  });

  it("is of no use to another worker or tenant", async (t) => {
    const { assignment } = await assigned();
    for (const identity of [["stranger"], ["worker-1", "elsewhere"]]) {
      const other = cluster.connect({ token: await cluster.token("orchestrator", ...identity) });
      await assert.rejects(other.take(assignment, assert.fail), ForeignAssignment);
    }
    for (const text of ["", "../runs", undefined, (await newRun(t)).id])
      await assert.rejects(worker.take(text, assert.fail), ForeignAssignment);
    await worker.take(assignment, () => {});
  });

  it("derives the same keys as the other SDKs", async () => {
    const { cases } = JSON.parse(
      readFileSync(new URL("../../../vectors/assignment-keys.json", import.meta.url)),
    );
    await worker.take((await assigned()).assignment, (lease) => {
      for (const { job, step, key } of cases) assert.equal(lease.key.call({ job }, step), key);
    });
  });

  it("numbers its writes, except for retries and rejections", async () => {
    const conflict = (state) => [422, { error: "fingerprint_conflict", state }];
    const script = [[502], [200], [412], [200], ...["succeeded", "succeeded", "failed"].map(conflict), [200]];
    const { url, requests } = await keep(
      serve((_, response) => {
        const [status, body] = script.shift();
        response.writeHead(status, { "Content-Type": "application/problem+json" }).end(JSON.stringify(body));
      }),
    );
    await worker.take((await assigned()).assignment, async (lease) => {
      for (const body of "aabcde") await guardFetch(lease)(`${url}/notes?x=1`, json("POST", body));
      assert.deepEqual(
        requests.map(({ headers }) => headers["idempotency-key"]),
        [1, 1, 2, 2, 3, 3, 4, 5].map((number) => lease.key(`POST /notes?x=1 ${number}`)),
      );
    });
  });

  it("keeps its numbers if a run-once function is skipped, or a lost update is rebuilt", async () => {
    const { url, requests } = await keep(
      serve(({ body }, response) => response.writeHead(body === '"lost"' ? 502 : 200).end()),
    );
    const { scope, assignment } = await assigned();
    const job = async (lease) => {
      const put = async (body) => (await guardFetch(lease)(url, json("PUT", body))).status;
      await client.once(slotOn(scope), put)("once");
      for (const body of ["lost", "rebuilt"]) await put(body);
      return lease.key("PUT / 1");
    };
    await failAfter(assignment, job);
    const key = await client.take(assignment, job);
    assert.deepEqual(
      requests.map(({ headers }) => headers["idempotency-key"] === key),
      [false, true, true, true, true],
    );
  });

  it("gives its keys to a command that joins the worker's run", async (t) => {
    const { url, requests } = await keep(serve((_, response) => response.end()));
    const { job, assignment } = await assigned();
    await worker.take(assignment, async (lease) => {
      await agent(t, "joined", { url }, { RINGFENCE_TOKEN: lease.run.token, RINGFENCE_JOB: job }).exited;
      const keys = requests.map(({ headers }) => headers["idempotency-key"]);
      assert.deepEqual(keys, [lease.key("POST /notes 1"), lease.key("POST /notes 2")]);
    });
  });
});
