// The counterpart of bench/sdk_worker.py, for the TypeScript SDK and for etcd3.
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { runRound } from "./round.js";

const STEPS = ["reserve", "charge", "pack", "ship", "notify"];
const TTL_S = 10;
const CONTENDED = "bench/contended";
const HANDOFF_TTL_S = 60;

const [kind, url] = process.argv.slice(2);

async function connect() {
  const { Client } = await import("../../sdk/typescript/dist/index.js");
  return new Client({ url });
}

/** Acquires the lease of each task at another time within the interval of renewals. */
function holding(acquire) {
  const leases = [];
  return async (task, atOnce) => {
    if (leases[task]) {
      await sleep((TTL_S * 1000) / 3);
      leases[task].headers();
    } else {
      await sleep((task / atOnce) * ((TTL_S * 1000) / 3));
      leases[task] = await acquire(`bench/${randomUUID()}`);
    }
  };
}

const startRun = (client) =>
  new Promise((resolve) => client.run("bench", (run) => new Promise(() => resolve(run))));

const kinds = {
  async cycles() {
    const run = await startRun(await connect());
    return (task) => run.lease(`bench/${task}`, { ttlMs: TTL_S * 1000 }, (lease) => lease.headers());
  },

  async etcd3() {
    const { Etcd3 } = await import("etcd3");
    const client = new Etcd3({ hosts: url });
    return (task) =>
      client
        .lock(`bench/${task}`)
        .ttl(TTL_S)
        .do(() => {});
  },

  async handoffs() {
    // A run cannot wait for itself.
    const [client, runs] = [await connect(), []];
    const options = { ttlMs: HANDOFF_TTL_S * 1000, waitMs: 120_000 };
    return async (task) =>
      (runs[task] ??= await startRun(client)).lease(CONTENDED, options, (lease) => lease.headers());
  },

  // The lock of etcd3 cannot wait, so its election stands in.
  async etcd3_handoffs() {
    const { Etcd3 } = await import("etcd3");
    const election = new Etcd3({ hosts: url }).election(CONTENDED, HANDOFF_TTL_S);
    return async (task) => {
      const campaign = election.campaign(String(task));
      await campaign.wait();
      await campaign.resign();
    };
  },

  async steps() {
    const client = await connect();
    return async () => {
      const id = randomUUID();
      await client.take(id, { scopes: `order/${id}` }, async (job) => {
        for (const step of STEPS) await job.step(step, id, () => id, { rerunnable: true });
      });
    };
  },

  async once() {
    const options = { resource: ({ id }) => `invoice/${id}`, action: "pay", slot: ({ id }) => id };
    const pay = (await connect()).once(options, async ({ cents }) => cents);
    return () => pay({ id: randomUUID(), cents: 500 });
  },

  async renewals() {
    const client = await connect();
    return holding(async (scope) => (await startRun(client)).lease(scope, { ttlMs: TTL_S * 1000 }));
  },

  async batch() {
    const run = await startRun(await connect());
    return holding((scope) => run.lease(scope, { ttlMs: TTL_S * 1000 }));
  },
};

const work = await kinds[kind]();
for await (const line of createInterface(process.stdin))
  console.log(JSON.stringify(await runRound(work, ...JSON.parse(line))));
process.exit();
