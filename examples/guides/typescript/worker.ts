// Stops its work on SIGTERM or Ctrl-C, and then releases its lease.

import { setTimeout } from "node:timers/promises";
import { Client } from "ringfence";

let stopping = false;
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => (stopping = true));

await using run = await new Client().run("worker");
await run.lease("queue/invoices", { ttlMs: 60_000 }, async (lease) => {
  console.log("working");
  while (!stopping) await setTimeout(100, undefined, { signal: lease.signal });
});
console.log("released");

// Output:
// working
// released
