// The counterpart of tests/e2e/operating/sdk_rotation/holder.py.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, gatewayFetch } from "ringfence";

const scope = `holders/${process.pid}`;
const [client, impatient] = [60_000, 2000].map((timeoutMs) => new Client({ timeoutMs }));
const run = await client.run("holder");
const lease = await run.lease(`${scope}/held`, { ttlMs: 15_000 });
const events = (await client.watch())[Symbol.asyncIterator]();

const commands = {
  async work() {
    // These need more connections than are idle.
    for (const watch of await Promise.all([1, 2, 3, 4].map(() => client.watch(scope)))) watch.close();
    const id = await client.run("step", (other) => other.lease(`${scope}/step`, (step) => step.id));
    while (!JSON.stringify((await events.next()).value).includes(id));
    lease.signal.throwIfAborted();
  },
  async renew() {
    for (const { grant } = lease; lease.grant === grant; await sleep(50)) lease.signal.throwIfAborted();
  },
  probe: () => impatient.run("probe"),
  fetch: () => gatewayFetch(run, { url: client.urls[0] })("/", { method: "POST" }),
};

for await (const line of createInterface({ input: process.stdin })) {
  console.log(
    await commands[line]().then(
      () => "ok",
      (error) => `${error.name} ${error.message}`,
    ),
  );
}
await client.close();
process.exit();
