import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { guardFetch, LeaseLost } from "ringfence";
import { SHORT_MS, until } from "../support/wait.js";
import {
  agent,
  assertFree,
  client,
  cluster,
  creation,
  membersUrl,
  newRun,
  newScope,
  queued,
  throughProxy,
  token,
} from "./fixture.js";

/** No renewal falls within a test. */
const LONG = { ttlMs: 3_000_000 };

describe("leases", { concurrency: 12, timeout: 300_000 }, () => {
  it("are renewed without signatures if no grant is wanted", async (t) => {
    const { client, sent } = await throughProxy();
    const lease = await (await newRun(t, client)).lease(newScope(), { ttlMs: SHORT_MS, grant: false });
    await until("the lease is renewed twice", () => sent("/v1/leases/renew").length > 1);
    lease.check();
    assert.throws(() => lease.headers(), { name: "ConfigurationError", message: /grant: false/ });
    assert.equal(JSON.parse(sent("/v1/leases")[0].body).grant, false);
    assert.equal(JSON.parse(sent("/v1/leases/renew")[0].body).grants, false);
  });

  it("end with their block, also when it throws", async () => {
    const scope = newScope();
    const [run, lease] = await client.run("test", (run) => run.lease(scope, (lease) => [run, lease]));
    assert.equal((await client.getLease(lease.id)).reason, "released");
    assert.equal((await client.getRun(run.id)).state, "ended");
    assert.throws(() => lease.headers(), { name: "LeaseLost", reason: "released" });
    assert.ok(lease.signal.aborted);
    await client.run("test", async (run) => {
      await assert.rejects(
        run.lease(scope, () => Promise.reject(new RangeError())),
        RangeError,
      );
      await assertFree(scope);
    });
  });

  it("report conflicts and invalid options", async (t) => {
    const [scope, run, other] = [newScope(), await newRun(t), await newRun(t)];
    await run.lease([{ scope, mode: "shared" }, newScope()]);
    await assert.rejects(other.lease(scope, { waitMs: 100 }), {
      name: "Conflict",
      code: "write_set_conflict",
    });
    await assert.rejects(other.lease(scope, { ttl: 10 }), /ttlMs/);
    await assert.rejects(other.lease(scope, { ttlMs: 10 }), /ttl_ms/);
    await assert.rejects(other.lease(scope, { maxHoldMs: NaN }), { name: "InvalidRequest" });
    await assert.rejects(other.lease("no spaces/allowed"), { code: "invalid_resource" });
    await other.lease({ scope, mode: "shared" });
  });

  it("keep secrets out of logs", async (t) => {
    const run = await newRun(t);
    const lease = await run.lease(newScope());
    const logged = inspect([client, run, lease], { depth: null }) + JSON.stringify([client, run, lease]);
    for (const secret of [token, run.token, lease.grant]) assert.ok(!logged.includes(secret));
  });

  it("are renewed in one request, with new grants", async (t) => {
    const { client, sent } = await throughProxy();
    const run = await newRun(t, client);
    const leases = [];
    while (leases.length < 20) leases.push(await run.lease(newScope(), { ttlMs: SHORT_MS }));
    const grants = leases.map(({ grant }) => grant);
    await until("every grant is new", () => leases.every(({ grant }, index) => grant !== grants[index]));
    await until("one request has all leases", () =>
      sent("/v1/leases/renew").some(({ body }) => JSON.parse(body).leases.length === 20),
    );
  });

  it("count their deadline from the send", async (t) => {
    const { client } = await throughProxy(({ path }) => path === "/v1/leases" && sleep(1500));
    const lease = await (await newRun(t, client)).lease(newScope(), { ttlMs: 60_000 });
    assert.ok(lease.remainingMs <= 58_500, `${lease.remainingMs} ms remain`);
  });

  it("are not handed out after their deadline", async (t) => {
    const { client } = await throughProxy(({ path }) => path === "/v1/leases" && sleep(1100));
    await assert.rejects((await newRun(t, client)).lease(newScope(), { ttlMs: 1000 }, assert.fail), {
      name: "LeaseLost",
    });
  });

  it("are usable after a wait longer than the TTL", async (t) => {
    const scope = newScope();
    const first = await (await newRun(t)).lease(scope);
    const second = (await newRun(t)).lease(
      scope,
      { ttlMs: SHORT_MS, waitMs: 60_000 },
      (lease) => lease.fence,
    );
    await queued(scope, 1);
    await sleep(SHORT_MS);
    await first.release();
    assert.ok((await second) > first.fence);
  });

  it("are lost when renewals get no response", async (t) => {
    const { client, sent } = await throughProxy(({ path }) => path === "/v1/leases/renew");
    const held = (await newRun(t, client)).lease(newScope(), { ttlMs: SHORT_MS }, (lease) =>
      once(lease.signal, "abort"),
    );
    await assert.rejects(held, { name: "LeaseLost" });
    assert.ok(sent("/v1/leases/renew").length > 0);
  });

  it("need progress if they can stall", async (t) => {
    const run = await newRun(t);
    const working = await run.lease(newScope(), { ...LONG, stallMs: SHORT_MS });
    const timer = setInterval(() => working.progress(), 50);
    t.after(() => clearInterval(timer));
    const hung = await run.lease(newScope(), { ...LONG, stallMs: SHORT_MS });
    await until("the hung lease ends", async () => (await client.getLease(hung.id)).state === "ended");
    await until("its holder notices", () => hung.signal.aborted);
    working.check();
  });

  it("abort their signal on a revoke, without a renewal", async (t) => {
    const run = await newRun(t);
    const [lease, other] = [await run.lease(newScope(), LONG), await run.lease(newScope(), LONG)];
    await Promise.all([once(lease.signal, "abort"), client.revokeLease(lease.id, lease.fence, "test")]);
    assert.equal(lease.signal.reason.reason, "revoked");
    other.check();
    await Promise.all([once(other.signal, "abort"), client.revokeRun(run.id, "test")]);
  });

  it("notice a revoke without the stream, at a renewal or the release", async (t) => {
    const run = await newRun(t, (await throughProxy(({ path }) => path === "/v1/revocations")).client);
    const revoke = (lease) => client.revokeLease(lease.id, lease.fence, "test");
    await assert.rejects(run.lease(newScope(), LONG, revoke), { reason: "revoked" });
    const lease = await run.lease(newScope(), { ttlMs: SHORT_MS });
    await Promise.all([once(lease.signal, "abort"), revoke(lease)]);
    assert.equal(lease.reason, "revoked");
  });

  it("are granted once if the response is lost", async (t) => {
    const seen = new Set();
    const { client, sent } = await throughProxy(({ path }) => !seen.has(path) && seen.add(path));
    const scope = newScope();
    await (await newRun(t, client)).lease(scope, () => {});
    const keys = sent("/v1/leases").map(({ headers }) => headers["idempotency-key"]);
    assert.ok(keys.length > 1);
    assert.equal(new Set(keys).size, 1);
    await assertFree(scope);
  });

  it("are canceled if every response is lost", async (t) => {
    const { client } = await throughProxy(({ path }) => path === "/v1/leases", { timeoutMs: SHORT_MS });
    const scope = newScope();
    await assert.rejects((await newRun(t, client)).lease(scope, LONG), { name: "OutcomeUnknown" });
    await assertFree(scope);
  });

  it("leave the queue on abort", async (t) => {
    const [scope, controller] = [newScope(), new AbortController()];
    const holder = await (await newRun(t)).lease(scope);
    const waiting = (await newRun(t)).lease(scope, { waitMs: 60_000, signal: controller.signal });
    await queued(scope, 1);
    controller.abort(new RangeError());
    await assert.rejects(waiting, RangeError);
    await holder.release();
    await assertFree(scope);
  });

  it("are released if the abort crosses the grant", async (t) => {
    const [scope, controller] = [newScope(), new AbortController()];
    const { client } = await throughProxy(({ path }) => path === "/v1/leases" && controller.abort());
    await assert.rejects((await newRun(t, client)).lease(scope, { ...LONG, signal: controller.signal }), {
      name: "AbortError",
    });
    await assertFree(scope);
  });

  it("are freed on close, while a joined run continues", async (t) => {
    const [run, held, contended] = [await newRun(t), newScope(), newScope()];
    await (await newRun(t)).lease(contended);
    const child = cluster.connect({ token: run.token });
    await assert.rejects(child.run("child", { allow: [held] }), { name: "ConfigurationError" });
    const joined = await child.run("child");
    await joined.lease(held, LONG);
    const waiting = assert.rejects(joined.lease(contended, { waitMs: 60_000 }), { code: "run_ended" });
    await queued(contended, 1);
    await Promise.all([child.close(), waiting]);
    await assertFree(held);
    assert.equal((await client.getRun(joined.id)).state, "active");
    await assert.rejects(child.getRun(run.id), { code: "closed" });
  });

  for (const [kind, ended] of [
    ["its own", "run_ended"],
    ["a joined", "expired"],
  ]) {
    it(`end uncleanly if the client closes during the work, in ${kind} run`, async (t) => {
      const scope = newScope();
      const child = cluster.connect({ token: kind === "a joined" ? (await newRun(t)).token : token });
      const working = child.run("child", (run) => run.lease(scope, { ttlMs: SHORT_MS }, () => child.close()));
      await assert.rejects(working, { name: "LeaseLost" });
      const successor = await (await newRun(t)).lease(scope, { waitMs: 60_000 });
      assert.equal(successor.previous[0]?.ended, ended);
    });
  }

  it("are lost by a paused holder, whose old grant the target rejects", async (t) => {
    const scope = newScope();
    const child = agent(t, "paused", { scope });
    const grant = await child.printed(/grant (\S+)\n/);
    child.signal("SIGSTOP");
    const successor = await (await newRun(t)).lease(scope, { waitMs: 60_000 });
    assert.equal(successor.previous[0].ended, "expired");
    assert.equal((await guardFetch(successor)(membersUrl(scope), creation())).status, 200);
    child.signal("SIGCONT");
    await child.printed(/LeaseLost deadline_passed/);
    const late = await fetch(
      membersUrl(scope),
      creation({ "Ringfence-Grant": grant, "Idempotency-Key": "late" }),
    );
    assert.equal((await late.json()).error, "stale_fence");
    assert.deepEqual(await child.exited, [0, null]);
  });

  it("give no grant after the event loop was blocked", async (t) => {
    const child = agent(t, "blocked", { scope: newScope() });
    await child.exited;
    assert.equal(child.output, "held\nLeaseLost deadline_passed\n");
  });

  it("count a suspend but not a clock adjustment", async (t) => {
    await agent(t, "suspended", { scope: newScope() }).printed(
      /clock set: undefined\nsuspended: deadline_passed/,
    );
  });

  it("are freed by a SIGINT handler that closes the client", async (t) => {
    const scope = newScope();
    const child = agent(t, "interrupted", { scope });
    await child.printed(/held/);
    child.signal("SIGINT");
    assert.deepEqual(await child.exited, [0, null]);
    await assertFree(scope);
  });
});

describe("a lost lease in `await using`", () => {
  async function useAndLose(t, use) {
    await using lease = await (await newRun(t)).lease(newScope());
    const { signal } = lease;
    lease.interrupt();
    use(lease, signal);
  }

  for (const [name, use] of Object.entries({
    "has not noticed the loss": () => {},
    "has called `check`": (lease) => lease.check(),
    "has checked the signal": (_, signal) => signal.throwIfAborted(),
  }))
    it(`throws LeaseLost if the block ${name}`, (t) => assert.rejects(useAndLose(t, use), LeaseLost));

  it("still fails a callback that has caught the loss", async (t) => {
    const holding = (await newRun(t)).lease(newScope(), (lease) => {
      lease.interrupt();
      assert.throws(() => lease.check(), LeaseLost);
    });
    await assert.rejects(holding, LeaseLost);
  });
});
