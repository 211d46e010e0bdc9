// The counterpart of bench/sdk_writes_worker.py, for the TypeScript SDK.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";

import { Client, guardFetch, WriteRejected } from "../../sdk/typescript/dist/index.js";
import { runRound } from "./round.js";

const STEPS = ["reserve", "charge", "pack", "ship", "notify"];
const HEADERS = { Authorization: "Bearer bot", "Content-Type": "application/json" };
const SHOP = { scope: "shop/**", mode: "optimistic" };

const [url, service] = process.argv.slice(2);
const client = new Client({ url });

/** Returns whether the write has passed. `headersOf` makes the write's further headers from the read. */
async function increment(send, row, headersOf = () => ({})) {
  const product = `${service}/products/${row}`;
  const read = await send(product, { headers: HEADERS });
  const body = JSON.stringify({ cents: (await read.json()).cents + 1 });
  const write = await send(product, { method: "PUT", headers: { ...HEADERS, ...headersOf(read) }, body });
  const text = await write.text();
  assert.ok([200, 412, 503].includes(write.status), text);
  return write.ok;
}

// Each returns the number of its calls, and whether the last has passed.
const modes = {
  plain: async (row, lease, send) => [1, await increment(send, row)],

  async retry(row, lease) {
    let calls = 0;
    try {
      await lease.retryOnConflict((send) => (calls++, increment(send, row)));
    } catch (error) {
      if (error instanceof WriteRejected) return [calls, false];
      throw error;
    }
    return [calls, true];
  },

  async if_match(row, lease) {
    const headersOf = (read) => ({ ...lease.headers(randomUUID()), "If-Match": read.headers.get("ETag") });
    for (let calls = 1; ; calls++) if (await increment(fetch, row, headersOf)) return [calls, true];
  },

  async lease(row) {
    await client.run("bench", (run) =>
      run.lease(`shop/products/${row}`, {}, async (lease) => {
        const send = guardFetch(lease);
        for (const step of STEPS) assert.ok(await increment(send, row), step);
      }),
    );
    return [1, true];
  },

  async job(row) {
    await client.take(randomUUID(), { scopes: `shop/products/${row}` }, async (job) => {
      const send = guardFetch(job);
      for (const step of STEPS) assert.ok(await job.step(step, row, () => increment(send, row)), step);
    });
    return [1, true];
  },
};

async function measure(mode, rows, seconds, lease) {
  const [outcomes, send] = [[], lease && guardFetch(lease)];
  const work = async (task) => outcomes.push(await modes[mode](rows[task], lease, send));
  const [, ...times] = await runRound(work, rows.length, seconds);
  return [outcomes, ...times];
}

for await (const line of createInterface(process.stdin)) {
  const round = JSON.parse(line);
  const result = ["lease", "job"].includes(round[0])
    ? measure(...round)
    : client.run("bench", (run) => run.lease([SHOP], {}, (lease) => measure(...round, lease)));
  console.log(JSON.stringify(await result));
}
