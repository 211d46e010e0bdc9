// A process that submits and executes the jobs of one system. It loads only that system's SDK.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http2";
import { createRequire } from "node:module";

const [settings] = await once(process, "message");
const { steps } = settings;
const padding = "x".repeat(settings.paddingBytes);

async function write(send, job, step, headers) {
  const response = await send(`${settings.target}/orders`, {
    method: "POST",
    headers: { "Content-Type": "application/json", ...headers },
    body: JSON.stringify({ job, step, padding }),
  });
  assert.equal(response.status, 200);
  return (await response.json()).id;
}

const writeWithKey = (job, step) => write(fetch, job, step, { "Idempotency-Key": `${job}/${step}` });

function bare() {
  return async (job) => {
    for (const step of steps) await writeWithKey(job, step);
  };
}

function ringfence({ sdk, urls, token }) {
  const { Client, guardFetch } = createRequire(import.meta.url)(sdk);
  const client = new Client({ url: urls, token });

  return async (job) => {
    await client.take(job, { scopes: `order/${job}` }, async (lease) => {
      const send = guardFetch(lease);
      for (const step of steps) await lease.step(step, job, () => write(send, job, step));
    });
  };
}

async function restate({ admin, ingress }) {
  const { createEndpointHandler, service } = await import("@restatedev/restate-sdk");
  const { connect, rpc } = await import("@restatedev/restate-sdk-clients");
  async function run(context, job) {
    for (const step of steps) await context.run(step, () => writeWithKey(job, step));
  }
  const orders = service({ name: "orders", handlers: { run } });

  // HTTP/2 lets a job stay on one stream. Otherwise it would be suspended and replayed at each step.
  const server = createServer(createEndpointHandler({ services: [orders] }));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const response = await fetch(`${admin}/deployments`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ uri: `http://127.0.0.1:${server.address().port}` }),
  });
  assert.ok(response.ok, await response.text());

  const client = connect({ url: ingress }).serviceClient(orders);
  return (job) => client.run(job, rpc.opts({ idempotencyKey: job }));
}

/** Starts jobs for the given time, and waits for the last of them. */
async function runRound(runJob, { atOnce, seconds }) {
  const jobs = [];
  const [startMs, startCpu] = [performance.now(), process.cpuUsage()];
  async function loop() {
    do {
      const job = randomUUID();
      await runJob(job);
      jobs.push(job);
    } while (performance.now() < startMs + seconds * 1000);
  }
  await Promise.all(Array.from({ length: atOnce }, loop));

  const { user, system } = process.cpuUsage(startCpu);
  return { jobs, elapsedMs: performance.now() - startMs, cpuMs: (user + system) / 1000 };
}

const runJob = await { bare, ringfence, restate }[settings.kind](settings);
process.on("message", async (load) => process.send(await runRound(runJob, load)));
process.on("disconnect", () => process.exit());
process.send("ready");
