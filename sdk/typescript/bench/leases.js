// Compares a lease cycle with the same requests through undici, then keeps 10,000 leases alive.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { subscribe } from "node:diagnostics_channel";
import { setTimeout as sleep } from "node:timers/promises";
import { Agent } from "undici";
import { Cluster } from "../test/support/cluster.js";

const WARM_UP_MS = 3000;
const MEASURE_MS = 12_000;
const CYCLES_PER_ROUND = 20;
const LEASES = 10_000;
const TTL_MS = 10_000;
const TICKS = 4;

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

function cpuMs() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

/** Runs rounds of each cycle in alternating order, and returns the milliseconds per cycle of every round. */
async function interleave(cycles, durationMs) {
  const names = Object.keys(cycles);
  const rounds = [];
  for (const end = performance.now() + durationMs; performance.now() < end; names.reverse()) {
    const round = {};
    for (const name of names) {
      const start = performance.now();
      for (let count = 0; count < CYCLES_PER_ROUND; count++) await cycles[name]();
      round[name] = (performance.now() - start) / CYCLES_PER_ROUND;
    }
    rounds.push(round);
  }
  return rounds;
}

async function compareCycles(run, origin) {
  const agent = new Agent();
  const authorization = `Bearer ${run.token}`;
  async function send(method, path, headers, body) {
    const response = await agent.request({ origin, method, path, headers, body });
    assert.ok(response.statusCode < 300, `HTTP ${response.statusCode}`);
    return response.body.json();
  }
  const cycles = {
    sdk: () => run.lease("bench/cycle", { ttlMs: TTL_MS }, (lease) => lease.headers()),
    async bare() {
      const headers = { authorization, "content-type": "application/json", "idempotency-key": randomUUID() };
      const body = JSON.stringify({
        write_set: [{ scope: "bench/cycle", mode: "exclusive" }],
        ttl_ms: TTL_MS,
      });
      const { id } = await send("POST", "/v1/leases", headers, body);
      await send("DELETE", `/v1/leases/${id}`, { authorization });
    },
  };
  await interleave(cycles, WARM_UP_MS);
  const rounds = await interleave(cycles, MEASURE_MS);
  await agent.close();
  const ratio = median(rounds.map(({ sdk, bare }) => sdk / bare));
  const [sdk, bare] = ["sdk", "bare"].map((name) => median(rounds.map((round) => round[name])).toFixed(2));
  console.log(
    `cycle: SDK ${sdk} ms, undici ${bare} ms, ratio ${ratio.toFixed(2)} (medians of ${rounds.length} rounds)`,
  );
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
  await client.run("cycles", (run) => compareCycles(run, url));
  await client.run("hold", (run) => holdMany(run, target));
} finally {
  await cluster.close();
}
