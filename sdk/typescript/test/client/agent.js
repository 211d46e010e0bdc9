// Agents for the tests that pause, block or kill a process. None of them closes its client.
import { once } from "node:events";
import { createServer } from "node:http";
import os from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Client, guardFetch } from "ringfence";
import { SHORT_MS } from "../support/wait.js";

const client = new Client();
const hold = (scope, ttlMs, work) => client.run("agent", (run) => run.lease(scope, { ttlMs }, work));
const crash = () => process.kill(process.pid, "SIGKILL");
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

const scenarios = {
  paused: ({ scope }) =>
    hold(scope, SHORT_MS, async (lease) => {
      console.log("grant", lease.grant);
      await sleep(600_000, undefined, { signal: lease.signal });
    }),

  blocked: ({ scope }) =>
    hold(scope, SHORT_MS, (lease) => {
      console.log("held");
      block(SHORT_MS);
      lease.headers();
      console.log("wrote");
    }),

  suspended: ({ scope }) =>
    hold(scope, 60_000, (lease) => {
      const [wall, uptime] = [Date.now, os.uptime];
      Date.now = () => wall() + 100_000;
      console.log("clock set:", lease.reason);
      Date.now = () => wall() + 200_000;
      os.uptime = () => uptime() + 100;
      console.log("suspended:", lease.reason);
    }),

  interrupted: ({ scope }) =>
    hold(scope, 600_000, async (lease) => {
      process.once("SIGINT", () => client.close());
      console.log("held");
      await once(lease.signal, "abort");
    }),

  async waiting({ scope, isJob }) {
    const options = { waitMs: 3_600_000 };
    if (isJob) await client.assignJob(scope, scope, options);
    else await client.run("agent", (run) => run.lease(scope, options, () => {}));
    console.log("held");
  },

  async uploading({ scope, mebibytes }) {
    setFlagsFromString("--expose-gc");
    const collectGarbage = runInNewContext("gc");
    const server = createServer(async (request, response) => {
      await once(request.resume(), "end");
      // The second collection waits until the first has freed its buffers.
      collectGarbage();
      collectGarbage();
      console.log(`holds ${process.memoryUsage().arrayBuffers >> 20} MiB`);
      response.end();
    });
    await once(server.listen(0, "127.0.0.1").unref(), "listening");

    const pull = (stream) => (mebibytes-- > 0 ? stream.enqueue(new Uint8Array(1 << 20)) : stream.close());
    const request = { method: "PUT", body: new ReadableStream({ pull }), duplex: "half", redirect: "error" };
    await hold(scope, 60_000, (lease) =>
      guardFetch(lease)(`http://127.0.0.1:${server.address().port}`, request),
    );
  },

  crashing: ({ options, command, url, request, at }) =>
    client.once(
      { ...options, ttlMs: 600_000, onApproval: at === "approval" ? crash : undefined },
      async (_, attempt) => {
        if (at === "start") crash();
        const response = await guardFetch(attempt)(url, request);
        if (at === "effect") crash();
        Object.getPrototypeOf(Client.prototype).completeOperation = crash;
        return response.json();
      },
    )(command),
};

await scenarios[process.argv[2]](JSON.parse(process.argv[3])).catch((error) =>
  console.log(error.name, error.reason ?? error.message),
);
