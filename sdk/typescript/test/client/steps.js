// The parts of a job that depend on JavaScript. The scenarios in tests/e2e/jobs/workers cover the rest.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { AlreadyWritten, gatewayFetch, guardFetch, StepError, WriteRejected } from "ringfence";
import { AgentJob } from "ringfence/ai";
import { declare, partsOf, routeOf } from "../../dist/request/route.js";
import { until } from "../support/wait.js";
import {
  client,
  creation,
  membersUrl,
  mustNotRun,
  newRun,
  newScope,
  service,
  slotOn,
  throughProxy,
  versionOf,
} from "./fixture.js";

const misuse = (message) => ({ name: "StepError", message });

/** Assigns a job that can create the groups `a`, `b` and `c`. */
async function newJob(worker = client) {
  const scopes = { a: newScope(), b: newScope(), c: newScope() };
  const id = await client.assignJob(scopes.a, Object.values(scopes));
  const take = (work) =>
    worker.take(id, (lease) => {
      const shared = guardFetch(lease);
      return work(
        lease,
        async (name, send = shared) => (await send(membersUrl(scopes[name]), creation())).status,
      );
    });
  const failAfter = (work) =>
    assert.rejects(
      take((...all) => work(...all).then(() => Promise.reject(new RangeError()))),
      RangeError,
    );
  return { id, take, failAfter, has: async (name) => (await versionOf(scopes[name])) === '"1"' };
}

function gate() {
  let open;
  return [new Promise((resolve) => (open = resolve)), open];
}

const rerunnable = { rerunnable: true };

describe("a step", { timeout: 120_000 }, () => {
  it("replays the types of its result", async () => {
    const [job, result] = [await newJob(), { at: new Date(), ids: new Set([1n]), nothing: undefined }];
    let first;
    await job.failAfter(
      async (lease) => (first = await lease.step("plan", undefined, () => result, rerunnable)),
    );
    assert.deepEqual(await job.take((lease) => lease.step("plan", undefined, assert.fail)), first);
    assert.deepEqual([first.at, first.ids], [result.at, result.ids]);
  });

  it("rejects what it cannot compare or store", async () => {
    const job = await newJob();
    await job.take(async (lease) => {
      await assert.rejects(lease.step("a", assert.fail), misuse(/needs a name, an input and a function/));
      await assert.rejects(lease.step("a", { f() {} }, assert.fail), misuse(/input\.f is a function/));
      await assert.rejects(
        lease.step("a", 1, () => new Response(), rerunnable),
        misuse(/cannot store/),
      );

      const input = { user: "ann" };
      const changed = lease.step("a", input, assert.fail);
      input.user = "bob";
      await assert.rejects(changed, misuse(/changed during the call/));
    });
  });

  it("runs beside others with a shared adapter, and needs no read of the history", async () => {
    const { client: worker, sent } = await throughProxy();
    const job = await newJob(worker);
    const statuses = await job.take((lease, create) =>
      Promise.all([..."abc"].map((name) => lease.step(name, name, create))),
    );
    assert.deepEqual(statuses, [200, 200, 200]);
    assert.deepEqual(
      ["", "/history"].map((path) => sent(`/v1/assignments/${job.id}${path}`).length),
      [0, 6],
    );
  });

  it("sends only the first of its concurrent writes", async () => {
    const job = await newJob();
    const [first, ...others] = await job.take((lease, create) =>
      lease.step("a", null, () => Promise.all([..."aab"].map((name) => create(name).catch(String)))),
    );
    assert.equal(first, 200);
    for (const error of others) assert.match(error, /StepError.*already made a write/);
  });

  it("counts as running before the cluster knows of it", async () => {
    const [job, [opened, open]] = [await newJob(), gate()];
    await job.failAfter(async (lease, create) => {
      const running = lease.step("a", 1, () => opened.then(() => create("a")));
      await assert.rejects(lease.step("b", 1, assert.fail, { undoes: "a" }), misuse(/still running/));
      for (const call of [lease.resume, lease.pause])
        await assert.rejects(call.call(lease), misuse(/still running/));
      await assert.rejects(lease.step("a", 1, assert.fail), misuse(/already called/));
      open();
      assert.equal(await running, 200);
    });
    assert.equal(await job.take((lease) => lease.step("a", 1, assert.fail)), 200);
  });

  it("must be awaited, waits for its own write, and cannot write after its end", async () => {
    const [job, [opened, open]] = [await newJob(), gate()];
    await job.failAfter(async (lease, create) => {
      let late;
      await lease.step("early", null, () => Boolean((late = opened.then(() => create("a")))), rerunnable);
      open();
      await assert.rejects(late, StepError);

      await lease.step("b", null, () => void create("b"));
      await assert.rejects(
        lease.step("b again", null, () => void create("b")),
        WriteRejected,
      );
    });
    await assert.rejects(
      job.take((lease) => void lease.step("slow", null, () => 1).catch(() => {})),
      misuse(/await it/),
    );
    assert.deepEqual([await job.has("a"), await job.has("b")], [false, true]);
  });

  it("does not finish if its write has lost the context or cannot be recorded", async (t) => {
    const [job, other] = [await newJob(), await (await newRun(t)).lease(newScope())];
    await job.take(async (lease, create) => {
      const outside = AsyncResource.bind((callback) => callback().then(String, String));
      const write = () => create("a");
      for (const refused of [write, async () => lease.headers()])
        await assert.rejects(
          lease.step("a", null, () => outside(refused)),
          misuse(/AsyncResource\.bind/),
        );
      await assert.rejects(lease.step("a", null, other.once(slotOn(), mustNotRun)), misuse(/another run/));
      assert.equal(await lease.step("a", null, () => outside(AsyncResource.bind(write))), "200");

      await outside(write);
      assert.equal(await lease.step("compute", null, () => 1, rerunnable), 1);
    });
  });

  it("is needed until `resume` has returned", async () => {
    const job = await newJob();
    await job.take(async (lease, create) => {
      const resuming = lease.resume();
      await assert.rejects(create("a", gatewayFetch(lease.run, { url: service, addKey: false })), StepError);
      await resuming;
    });
  });

  it("needs a list of names as `routing`", async () => {
    const { id } = await newJob();
    for (const routing of ["X-Pool", ["X-Pool: b"], ["?pool"], [""]])
      await assert.rejects(client.take(id, { routing }, assert.fail), { code: "invalid_field" });
  });

  it("records the routes of the shared vectors", () => {
    const { cases } = JSON.parse(
      readFileSync(new URL("../../../vectors/lookup-routes.json", import.meta.url)),
    );
    for (const { job, url, headers, routing, route } of cases)
      assert.deepEqual(
        routeOf(job, partsOf(url, new Headers(headers), declare(routing)), declare(routing)),
        route,
      );
  });
});

describe("an agent's job", () => {
  it("accepts only true as `allowUnapplied`", async () => {
    const calls = await (
      await newJob()
    ).take((lease) => {
      assert.throws(() => new AgentJob(lease, { allowUnapplied: false }), {
        name: "InvalidRequest",
        message: /handle the calls that `finish` returns/,
      });
      const job = new AgentJob(lease, { allowUnapplied: true });
      return job.finish({ steps: [{ finishReason: "stop", content: [] }] });
    });
    assert.deepEqual(calls, []);
  });
});

describe("assignJob", () => {
  it("returns an ID that still cancels the job after it has expired", async () => {
    const scope = newScope();
    const first = await client.assignJob(scope, scope, { expiresInMs: 1000 });
    await until("the job expires", async () => (await client.getJob(first)).state === "expired");
    const second = await client.assignJob(scope, scope);
    await client.cancelAssignment(first);
    await assert.rejects(client.take(second, assert.fail), { name: "AssignmentCanceled" });
  });

  it("explains why `AlreadyWritten` has no response", () => {
    assert.match(new AlreadyWritten("pay").message, /without its response .* same account/);
    assert.match(new AlreadyWritten("pay", new Response()).message, /with its `response`$/);
  });
});
