import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { oneOf, someOf } from "ringfence";
import { forward, serve } from "../support/servers.js";
import { SHORT_MS, until } from "../support/wait.js";
import {
  agent,
  client,
  cluster,
  collect,
  keep,
  newRun,
  newScope,
  queued,
  throughProxy,
  token,
} from "./fixture.js";

const POLL = "/v1/leases/poll";
const MONTH_MS = 30 * 86_400_000;

const holdLease = (own, scope, options) =>
  own.run("test", (run) => run.lease(scope, { waitMs: Infinity, ...options }, (lease) => lease.fence));
const holdJob = async (own, scope, { name = randomUUID(), ...options } = {}) =>
  own.take(await own.assignJob(name, scope, { waitMs: Infinity, ...options }), (job) => job.fence);
const waiters = async (scope) => (await client.getResource(scope)).waiting.map(({ lease }) => lease);

/** Returns a client for which `respond` can answer in place of the node, by returning a proxy's status. */
async function answering(respond) {
  const { url, requests } = await keep(
    serve((request, response) => {
      const status = respond(request.path);
      if (status) response.writeHead(status).end();
      else forward(cluster.urls[0], request, response);
    }),
  );
  return {
    url,
    requests,
    own: cluster.connect({ url, token }),
    polls: () => requests.filter(({ path }) => path === POLL),
  };
}

describe("a wait", { concurrency: 4, timeout: 300_000 }, () => {
  it("shares its poll with the client's other leases and jobs, which are served in order", async (t) => {
    const [scope, { client: own, sent }, held] = [newScope(), await throughProxy(), []];
    const first = await (await newRun(t)).lease(scope);
    while (held.length < 12)
      await queued(scope, held.push((held.length % 2 ? holdJob : holdLease)(own, scope)));
    const leases = (await waiters(scope)).join();
    await until("the polls merge", () => JSON.parse(sent(POLL).at(-1).body).leases.join() === leases);
    await first.release();

    const fences = await Promise.all(held);
    assert.deepEqual(
      fences,
      fences.toSorted((a, b) => a - b),
    );
    const asked = [...sent("/v1/leases"), ...sent("/v1/assignments")].map(
      ({ body }) => JSON.parse(body).wait_ms,
    );
    assert.deepEqual(asked, Array(12).fill(MONTH_MS));
  });

  for (const [options, renewals] of [
    [{ ttlMs: 10_000 }, 0],
    [{ ttlMs: 10_000, lockDelayMs: 1000 }, 1],
    [{ ttlMs: 60_000 }, 1],
  ]) {
    it(`ends with ${renewals} renewals for ${JSON.stringify(options)}`, async (t) => {
      const { client: own, sent } = await throughProxy();
      const [holder, run] = [await newRun(t), await newRun(t, own)];
      async function countRenewals() {
        const scope = newScope();
        const first = await holder.lease(scope);
        const held = run.lease(scope, { waitMs: 60_000, ...options });
        await queued(scope, 1);
        await first.release();

        const lease = await held;
        assert.ok(lease.headers()["Ringfence-Grant"] && lease.remainingMs > options.ttlMs / 2);
        return sent(`/v1/leases/${lease.id}/renew`).length;
      }

      // A wait that takes a third of the TTL always ends with a renewal.
      if (renewals === 0) await until("a wait is short enough", async () => (await countRenewals()) === 0);
      else assert.equal(await countRenewals(), renewals);
    });
  }

  for (const status of [504, 524, 404]) {
    it(`keeps its position if a proxy fails a poll with ${status}`, async (t) => {
      const [scope, statuses] = [newScope(), [status]];
      const { own } = await answering((path) => path === POLL && statuses.pop());
      const first = await (await newRun(t)).lease(scope);
      const held = holdLease(own, scope);
      await until("a poll has failed", () => statuses.length === 0);
      const [lease] = await waiters(scope);
      await first.release();
      assert.equal(await held, (await client.getLease(lease)).fence);
    });
  }

  for (const hold of [holdLease, holdJob]) {
    it(`of ${hold.name} uses single requests if a proxy rejects the shared polls`, async (t) => {
      const scope = newScope();
      const { own, polls } = await answering((path) => path === POLL && 405);
      const first = await (await newRun(t)).lease(scope);
      const held = hold(own, scope);
      await until("it has tried the route", () => polls().length > 0);
      await first.release();
      assert.ok((await held) > first.fence);
      assert.equal(polls().length, 1);
    });
  }

  it("of a job that is assigned twice ends at its own deadline", async (t) => {
    const [scope, name] = [newScope(), randomUUID()];
    const first = await (await newRun(t)).lease(scope);
    const held = holdJob(cluster.connect({ token }), scope, { name });
    await queued(scope, 1);
    await assert.rejects(client.assignJob(name, scope, { waitMs: 100 }), {
      code: "write_set_conflict",
      message: /position 1 of the queue, behind the run "test"/,
    });
    await first.release();
    await held;
  });

  it("is credited to a run with the default lifetime, before the lease is renewed", async (t) => {
    const [scope, { client: own, sent }] = [newScope(), await throughProxy()];
    const first = await (await newRun(t)).lease(scope);
    const runs = [await own.run("default"), await own.run("explicit", { lifetimeMs: 3_600_000 })];
    const held = runs.map((run) => run.lease({ scope, mode: "shared" }, { waitMs: 60_000, ttlMs: 60_000 }));
    await queued(scope, 2);
    await sleep(2000);
    await first.release();
    const [lease] = await Promise.all(held);

    const [[credit], none] = runs.map(({ id }) => sent(`/v1/runs/${id}/extend`));
    assert.ok(JSON.parse(credit.body).by_ms >= 1000);
    assert.deepEqual(none, []);
    assert.equal(sent(`/v1/leases/${lease.id}/renew`).length, 1);
  });
});

describe("a place in the queue", { concurrency: 12, timeout: 120_000 }, () => {
  const isSinglePoll = (path) => path.includes("?wait_ms=");

  /** Returns a client whose first request that `isChosen` goes to `handle`, and the number of such requests so far. */
  async function intercepting(isChosen, handle) {
    let count = 0;
    const { url } = await keep(
      serve((request, response) => {
        if (isChosen === isSinglePoll && request.path === POLL) response.writeHead(405).end();
        else if (isChosen(request.path) && ++count === 1) handle(request, response);
        else forward(cluster.urls[0], request, response);
      }),
    );
    return { own: cluster.connect({ url, token }), count: () => count };
  }

  function warningsAbout(t, scope) {
    const warnings = [];
    const listener = ({ message }) => message.includes(scope) && warnings.push(message);
    process.on("warning", listener);
    t.after(() => process.off("warning", listener));
    return warnings;
  }

  const dropRequest = () => {};
  const dropResponse = (request, response) =>
    forward(cluster.urls[0], request, response, () => new Promise(() => {}));
  for (const [name, hold, isChosen, drop] of [
    ["a lease's shared poll", holdLease, (path) => path === POLL, dropRequest],
    ["a job's shared poll", holdJob, (path) => path === POLL, dropRequest],
    ["a lease's own poll", holdLease, isSinglePoll, dropRequest],
    ["a lease's request", holdLease, (path) => path === "/v1/leases", dropResponse],
    ["a job's request", holdJob, (path) => path === "/v1/assignments", dropResponse],
  ]) {
    it(`is kept if ${name} gets no response`, async (t) => {
      const [scope, { own, count }] = [newScope(), await intercepting(isChosen, drop)];
      const first = await (await newRun(t)).lease(scope);
      const held = hold(own, scope);
      await queued(scope, 1);
      const before = await waiters(scope);

      await until("the request is sent again", () => count() > 1);
      assert.deepEqual(await waiters(scope), before);
      await first.release();
      assert.ok((await held) > first.fence);
    });
  }

  for (const [name, options] of [
    ["lease", {}],
    ["job", { isJob: true }],
    ["lease that polls by itself", { rejectsSharedPolls: true }],
  ]) {
    it(`is lost by a suspended ${name}, which warns once and queues again`, async (t) => {
      const scope = newScope();
      const first = await (await newRun(t)).lease(scope);
      const { url, requests } = await answering((path) => options.rejectsSharedPolls && path === POLL && 405);
      const waiter = agent(t, "waiting", { scope, ...options }, { RINGFENCE_URL: url });
      const isPoll = options.rejectsSharedPolls ? isSinglePoll : (path) => path === POLL;
      await until("it polls", () => requests.some(({ path }) => isPoll(path)));

      waiter.signal("SIGSTOP");
      await queued(scope, 0);
      waiter.signal("SIGCONT");
      await queued(scope, 1);
      await first.release();
      await waiter.exited;
      assert.match(waiter.output, /^held$/m);
      assert.equal(waiter.output.match(/lost its place in the queue/g).length, 1);
    });
  }

  it("is lost with a lease that expires before its first renewal, which warns once", async (t) => {
    const scope = newScope();
    const warnings = warningsAbout(t, scope);
    const first = await (await newRun(t)).lease(scope);
    const problem = { status: 409, error: "lease_ended", category: "conflict", reason: "expired" };
    const { own } = await intercepting(
      (path) => path.endsWith("/renew"),
      (_, response) => response.writeHead(409).end(JSON.stringify(problem)),
    );
    const held = holdLease(own, scope, { ttlMs: 60_000 });
    await queued(scope, 1);
    await first.release();
    assert.ok((await held) > first.fence);
    assert.equal(warnings.length, 1);
  });

  for (const [hold, route] of [
    [holdLease, "/v1/leases"],
    [holdJob, "/v1/assignments"],
  ]) {
    it(`of ${hold.name} is reported as lost only if the cluster calls the wait abandoned`, async (t) => {
      for (const abandoned of [undefined, true]) {
        const scope = newScope();
        const warnings = warningsAbout(t, scope);
        const problem = { status: 409, error: "write_set_conflict", category: "conflict", abandoned };
        const { own } = await intercepting(
          (path) => path === route,
          (_, response) => response.writeHead(409).end(JSON.stringify(problem)),
        );
        await hold(own, scope, hold === holdJob ? { name: scope } : {});
        assert.equal(warnings.length, abandoned ? 1 : 0);
      }
    });
  }
});

describe("a pool", { concurrency: 4, timeout: 120_000 }, () => {
  it("gives a waiter the member that becomes free", async (t) => {
    const [members, run] = [[newScope(), newScope()], await newRun(t)];
    const held = [await run.lease(oneOf(members)), await run.lease(oneOf(...members))];
    assert.deepEqual([held[0].chosen, held[1].chosen], members);

    const other = await newRun(t);
    const waiting = other.lease([newScope(), oneOf(members)], { waitMs: 60_000 });
    await until("it waits", async () => (await collect(client.leases({ run: other.id }))).length > 0);
    await held[1].release();
    assert.equal((await waiting).chosen, members[1]);
    assert.equal((await other.lease(newScope())).chosen, undefined);
  });

  it("gives a job's worker its member, under which a run-once function writes", async (t) => {
    const members = [newScope(), newScope()];
    await (await newRun(t)).lease(members[0]);
    const deploy = client.once(
      { resource: members[1], action: "deploy", slot: members[1] },
      (_, { lease }) => lease.id,
    );
    await client.take(await client.assignJob(randomUUID(), oneOf(members)), async (job) => {
      assert.equal(job.chosen, members[1]);
      assert.equal(await job.step("deploy", undefined, () => deploy()), job.id);
    });
  });

  it("gives a lease and a job several members together", async (t) => {
    const [members, run] = [[newScope(), newScope(), newScope(), newScope(), newScope()], await newRun(t)];
    assert.deepEqual((await run.lease(someOf(1, members))).members, members.slice(0, 1));
    assert.deepEqual((await run.lease(someOf(2, members))).members, members.slice(1, 3));
    await client.take(await client.assignJob(randomUUID(), someOf(2, members)), async (job) => {
      assert.deepEqual(job.members, members.slice(3));
    });
  });

  it("is rejected if it is misused", async (t) => {
    const [pool, run] = [oneOf("staging/a"), await newRun(t)];
    await assert.rejects(run.lease(oneOf()), /at least one scope/);
    await assert.rejects(run.lease([pool, pool]), /2 pools/);
    await assert.rejects(run.lease(oneOf(pool)), /name one member/);
    await assert.rejects(async () => client.plan([{ name: "deploy", scopes: pool }]), /name one member/);
  });
});

describe("a lifetime", { concurrency: 4, timeout: 120_000 }, () => {
  it("is extended only by the run's creator", async (t) => {
    const run = await newRun(t);
    await run.extend(3_600_000);
    assert.ok((await client.getRun(run.id)).expires_in_ms > 3_600_000);
    await assert.rejects(run.extend(MONTH_MS), { name: "InvalidRequest" });
    const joined = await cluster.connect({ token: run.token }).run("child");
    await assert.rejects(joined.extend(1000), { name: "Forbidden" });
  });

  it("is named as the cause only if it ends the lease", async (t) => {
    const run = await client.run("test", { lifetimeMs: SHORT_MS });
    const leases = [
      await run.lease(newScope()),
      await (await newRun(t)).lease(newScope(), { maxHoldMs: SHORT_MS }),
    ];
    await Promise.all(leases.map(({ signal }) => once(signal, "abort")));
    assert.throws(() => leases[0].check(), {
      reason: "deadline_passed",
      message: /lifetime has ended.*extend/,
    });
    assert.throws(() => leases[1].check(), { message: /acquire a new lease/ });
  });

  it("can be extended when the margin of a long TTL has used up most of it", async () => {
    const run = await client.run("test", { lifetimeMs: 160_000 });
    const lease = await run.lease(newScope(), { ttlMs: 3_000_000 });
    await cluster.connect({ token }).extendRun(run.id, 3_600_000);
    await until("the lease is renewed", () => (lease.check(), lease.remainingMs > 60_000));
    await run.end();
  });
});
