import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { until } from "../support/wait.js";
import { assertFree, client, cluster, newRun, newScope } from "./fixture.js";

describe("jobs", { timeout: 120_000 }, () => {
  it("run in parallel unless they conflict, and then in list order", async () => {
    const [scope, other, started] = [newScope(), newScope(), []];
    const job = (name, scopes, peer = name) => ({
      name,
      scopes,
      async run(lease) {
        started.push(name);
        await until(`${peer} runs`, () => started.includes(peer));
        return lease.fence;
      },
    });
    const shared = { scope, mode: "shared" };
    const { a, b, c, d } = await client.runJobs([
      job("d", shared, "c"),
      job("c", shared, "d"),
      job("b", [scope, other]),
      job("a", other),
    ]);
    assert.ok(Math.max(c, d) < b && b < a);
  });

  it("do not overlap within a joined run", async (t) => {
    const joined = cluster.connect({ token: (await newRun(t)).token });
    const scope = newScope();
    const countHolders = async () => (await client.getResource(scope)).holders.length;
    const job = { scopes: { scope, mode: "shared" }, run: countHolders };
    assert.deepEqual(await joined.runJobs(["a", "b"].map((name) => ({ ...job, name }))), { a: 1, b: 1 });
  });

  it("continue after a failure", async () => {
    const [scopes, error] = [newScope(), new RangeError()];
    const jobs = [
      { name: "bad", scopes, run: () => Promise.reject(error) },
      { name: "good", scopes, run: () => 1 },
    ];
    await assert.rejects(client.runJobs(jobs), {
      name: "JobsFailed",
      errors: { bad: error },
      results: { good: 1 },
    });
  });

  it("stop on abort", async () => {
    const [scopes, controller] = [newScope(), new AbortController()];
    const jobs = [
      { name: "running", scopes, run: () => controller.abort() },
      { name: "waiting", scopes: newScope(), run: assert.fail },
    ];
    const { errors } = await client
      .runJobs(jobs, { maxParallel: 1, signal: controller.signal })
      .catch((error) => error);
    assert.deepEqual([errors.running.reason, errors.waiting.name], ["aborted", "AbortError"]);
    await assertFree(scopes);
  });
});
