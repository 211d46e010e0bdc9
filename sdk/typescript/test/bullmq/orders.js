// Runs orders on BullMQ, checks the service's rows, and prints the figures. With three nodes, it also kills the leader.
// Usage: node orders.js REDIS_ADDRESS JOBS NODES
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { join } from "node:path";
import { Queue } from "bullmq";
import { checkApprovals } from "./approvals.js";
import { randomOf, violations } from "./order.js";
import { Shop } from "./shop.js";
import { Cluster } from "../support/cluster.js";
import { Process } from "../support/process.js";
import { until } from "../support/wait.js";

const [host, port] = process.argv[2].split(":");
const [count, nodes] = process.argv.slice(3).map(Number);
const connection = { host, port: Number(port) };

const cluster = await Cluster.start(nodes);
const [shop, queue, workers] = [new Shop(), new Queue(randomUUID(), { connection }), []];
const figures = { finished: 0, attempts: 0, effects: 0, killedWorkers: 0, killedLeaders: 0, violations: [] };

async function submit(client, seed) {
  const [name, random] = [`job-${seed}`, randomOf("crash", seed)];
  const options = { workers: ["worker"], expiresInMs: 3_600_000 };
  const data = {
    seed,
    assignment: await until("the cluster assigns the job", () =>
      client.assignJob(name, `order/${name}`, options),
    ),
    style: seed % 2 ? "resuming" : "steps",
    url: seed % 4 < 2 ? shop.urls.guard : shop.urls.gateway,
    crash: seed % 7 === 0 && { point: random(4), fault: seed % 3 === 2 ? "crash before" : "crash after" },
  };
  return queue.add(name, data, { attempts: 30, backoff: 200 });
}

async function supervise() {
  const env = {
    RINGFENCE_URL: cluster.urls.join(),
    RINGFENCE_TOKEN: await cluster.token("worker", "worker"),
  };
  const args = [join(import.meta.dirname, "worker.js"), JSON.stringify({ queue: queue.name, connection })];
  const start = () => new Process(process.execPath, args, { env });
  workers.push(...Array.from({ length: nodes }, start));

  const haveEnded = async () => {
    for (const [index, { child }] of workers.entries()) {
      if (child.signalCode !== "SIGKILL") continue;
      workers[index] = start();
      figures.killedWorkers++;
    }
    const { completed, failed } = await queue.getJobCounts("completed", "failed");
    if (nodes > 1 && figures.killedLeaders === 0 && completed >= count / 3) {
      await (await cluster.leader()).process.kill();
      figures.killedLeaders++;
    }
    return completed + failed === count || workers.some(({ child }) => child.exitCode !== null);
  };
  await until("all jobs have ended", haveEnded, 120_000 + 3000 * count);

  for (const { child, output } of workers) assert.equal(child.exitCode, null, output);
  assert.deepEqual(
    (await queue.getFailed()).map(({ name, failedReason }) => `${name}: ${failedReason}`),
    [],
  );
}

async function check(client, { name, data: { assignment, seed } }) {
  const [{ state, attempts }, effects] = [await client.getJob(assignment), await shop.effects(name)];
  const { number, queue_attempt } = attempts.at(-1);
  if (state === "finished") figures.finished++;
  figures.attempts += number;
  figures.effects += effects.length;
  figures.violations.push(...violations(effects, seed, queue_attempt).map((what) => `${name} ${what}`));
}

try {
  await shop.start(cluster);
  const [client, jobs] = [await cluster.client("orchestrator"), []];
  for (let seed = 0; seed < count; seed++) jobs.push(await submit(client, seed));
  await supervise();
  for (const job of jobs) await check(client, job);
  // These share the servers, whose start takes most of the time.
  if (nodes === 1) await checkApprovals(cluster, shop, connection);
  console.log(JSON.stringify(figures));
} finally {
  await Promise.all(workers.map((worker) => worker.kill()));
  for (const part of [queue, shop, cluster]) await part.close();
}
