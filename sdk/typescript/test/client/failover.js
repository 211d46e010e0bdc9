import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { Cluster } from "../support/cluster.js";
import { until } from "../support/wait.js";
import { newRun, newScope, queued } from "./fixture.js";

/** The first renewal comes after a third, which leaves the rest for an election or for leaving a frozen node. */
const TTL_MS = 24_000;

let cluster, token, client;
const preferring = (node) => cluster.connect({ token, url: [...new Set([node.url, ...cluster.urls])] });

async function assertRenews(lease) {
  const { grant } = lease;
  await until("the lease is renewed or lost", () => lease.reason ?? lease.grant !== grant);
  lease.check();
}

describe("failover", { timeout: 300_000 }, () => {
  before(async () => {
    cluster = await Cluster.start(3);
    token = await cluster.token("orchestrator");
    client = cluster.connect({ token });
  });
  after(() => cluster.close());

  it("keeps a holder, a waiter and a watch going when the leader is killed", async (t) => {
    const [leader, scope] = [await cluster.leader(), newScope()];
    const events = await preferring(leader).watch(scope);
    const holder = await (await newRun(t, preferring(leader))).lease(scope, { ttlMs: TTL_MS });
    const waiting = (await newRun(t, preferring(leader))).lease(scope, { waitMs: 120_000 });
    await queued(scope, 1, client);
    const [position] = (await client.getResource(scope)).waiting;

    await leader.process.kill();
    t.after(() => cluster.startNode(leader));
    await assertRenews(holder);
    await holder.release();
    const successor = await waiting;
    assert.equal(successor.id, position.lease);
    assert.ok(successor.fence > holder.fence);

    const types = [];
    for await (const { type } of events) if (types.push(type) === 4) break;
    assert.deepEqual(types, ["granted", "queued", "ended", "granted"]);
  });

  it("moves a holder, a waiter and a stream off a frozen node", async (t) => {
    const [leader, scope] = [await cluster.leader(), newScope()];
    const node = cluster.nodes.find((each) => each !== leader);
    const holder = await (await newRun(t, preferring(node))).lease(scope, { ttlMs: TTL_MS });
    const waiting = (await newRun(t, preferring(node))).lease(scope, { waitMs: 120_000 });
    await queued(scope, 1, client);
    const run = await newRun(t, preferring(node));
    const [first, revoked] = await Promise.all([1, 2].map(() => run.lease(newScope(), { ttlMs: 300_000 })));
    const revoke = async ({ id, fence, signal }) => {
      await preferring(leader).revokeLease(id, fence, "test");
      // Neither the next renewal nor the limit for a node without heartbeats comes this soon.
      await until("the holder learns of the revocation", () => signal.aborted, 20_000);
    };
    await revoke(first);

    node.process.signal("SIGSTOP");
    t.after(() => node.process.signal("SIGCONT"));
    await Promise.all([assertRenews(holder), revoke(revoked)]);
    await holder.release();
    assert.ok((await waiting).fence > holder.fence);
    node.process.signal("SIGCONT");
  });
});
