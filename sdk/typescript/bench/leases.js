// Keeps 10,000 leases alive.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster } from "../test/support/cluster.js";

const LEASES = 10_000;
const TTL_MS = 10_000;
const TICKS = 4;

function cpuMs() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

async function holdMany(run, target) {
  const leases = [];
  let next = 0;
  async function acquire() {
    for (let index = next++; index < LEASES; index = next++)
      leases[index] = await run.lease(`bench/${index}`, { ttlMs: TTL_MS });
  }
  await Promise.all(Array.from({ length: 32 }, acquire));

  let requests = 0;
  subscribe("undici:request:create", ({ request }) => {
    if (request.path === "/v1/leases/renew") requests++;
  });
  const [startCpu, holdMs] = [cpuMs(), (TICKS * TTL_MS) / 3];
  await sleep(holdMs);
  const [renewals, cpu] = [requests, ((100 * (cpuMs() - startCpu)) / holdMs).toFixed(1)];

  const grants = leases.map((lease) => lease.headers()["Ringfence-Grant"]);
  const valid = grants.filter(
    (grant) => JSON.parse(Buffer.from(grant.split(".")[1], "base64url")).exp * 1000 > Date.now(),
  ).length;
  for (let index = 0; index < LEASES; index += 100)
    await target.verify({ grant: leases[index].grant, resource: `bench/${index}`, action: "write" });
  console.log(
    `hold: ${valid} of ${LEASES} grants valid after ${TICKS} ticks, ${renewals} renewal requests, ${cpu}% of a core`,
  );
  assert.equal(valid, LEASES, "a grant expired");
  // The window can include a tick at both ends.
  assert.ok(renewals <= TICKS + 1, "expected one renewal request per tick");
}

const cluster = await Cluster.start();
try {
  const { url } = await cluster.leader();
  const [client, target] = [await cluster.client("orchestrator", { url }), await cluster.client("target")];
  await client.run("hold", (run) => holdMany(run, target));
} finally {
  await cluster.close();
}
