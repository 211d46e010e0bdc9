// Holds a lease during long work, and reports progress.

import { setTimeout } from "node:timers/promises";
import { Client, type Scope } from "ringfence";

const settings: Scope = { scope: "config/eu/**", mode: "shared" };

await using client = new Client();
// A run and its leases end after one hour unless you set a lifetime.
await using run = await client.run("migrate", { lifetimeMs: 8 * 3_600_000 });
await using lease = await run.lease(["database/orders", settings], { waitMs: 60_000, stallMs: 300_000 });

for (const table of ["customers", "orders"]) {
  lease.check();
  console.log("migrating", table);
  await setTimeout(100, undefined, { signal: lease.signal });
  lease.progress();
}

// Output:
// migrating customers
// migrating orders
