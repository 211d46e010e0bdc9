// The TypeScript client of bench/waiting.py. Its arguments are `leases` or `jobs`, their number and their scope.
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "ringfence";

/** Waiters arrive at this interval, so that the benchmark does not measure a burst of connections. */
const ARRIVAL_MS = 20;

const [kind, count, scope] = process.argv.slice(2);
const client = new Client();
const waits = {
  leases: (name) => client.run(name, (run) => run.lease(scope, { waitMs: Infinity }, () => {})),
  jobs: async (name) => client.take(await client.assignJob(name, scope, { waitMs: Infinity }), () => {}),
};

const served = [];
for (let number = 0; number < Number(count); number++) {
  served.push(waits[kind](`waiter-${number}`));
  await sleep(ARRIVAL_MS);
}
await Promise.all(served);
await client.close();
