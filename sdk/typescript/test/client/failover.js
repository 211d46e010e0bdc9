import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { client, cluster, newRun, newScope, queued, token } from "./fixture.js";

const preferring = (node) => cluster.connect({ token, url: [...new Set([node.url, ...cluster.urls])] });

describe("failover", { timeout: 300_000 }, () => {
  it("keeps a holder, a waiter and a watch going when the leader is killed", async (t) => {
    const [leader, scope] = [await cluster.leader(), newScope()];
    const events = await preferring(leader).watch(scope);
    const holder = await (await newRun(t, preferring(leader))).lease(scope, { ttlMs: 6000 });
    const waiting = (await newRun(t, preferring(leader))).lease(scope, { waitMs: 120_000 });
    await queued(scope, 1);
    const [position] = (await client.getResource(scope)).waiting;

    await leader.process.kill();
    t.after(() => cluster.startNode(leader));
    await sleep(6000);
    holder.check();
    await holder.release();
    const successor = await waiting;
    assert.equal(successor.id, position.lease);
    assert.ok(successor.fence > holder.fence);

    const types = [];
    for await (const { type } of events) if (types.push(type) === 4) break;
    assert.deepEqual(types, ["granted", "queued", "ended", "granted"]);
  });

  it("moves a holder and a waiter off a frozen node", async (t) => {
    const [leader, scope] = [await cluster.leader(), newScope()];
    const node = cluster.nodes.find((each) => each !== leader);
    const holder = await (await newRun(t, preferring(node))).lease(scope, { ttlMs: 6000 });
    const waiting = (await newRun(t, preferring(node))).lease(scope, { waitMs: 120_000 });
    await queued(scope, 1);

    node.process.signal("SIGSTOP");
    t.after(() => node.process.signal("SIGCONT"));
    await sleep(6000);
    holder.check();
    await holder.release();
    assert.ok((await waiting).fence > holder.fence);
  });
});
