// Writes with a real client, fails inside that step, and retries the job. Usage: worker.mjs CLIENT ID
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createRequire } from "node:module";
import { promisify } from "node:util";
import ringfence from "../../../../../sdk/typescript/dist/index.js";

// Unlike `import`, this follows NODE_PATH.
const require = createRequire(import.meta.url);
const gateway = process.env.RINGFENCE_GATEWAY_URL;
const hosts = [];

const CLIENTS = {
  async stripe(lease) {
    const [Stripe, { hostname: host, port }] = [require("stripe"), new URL(process.env.STRIPE_LISTENER)];
    const api = new Stripe((await lease.env()).RINGFENCE_TOKEN, {
      host,
      port,
      protocol: "http",
      telemetry: false,
    });
    return async () => (await api.refunds.create({ charge: "ch_1", amount: 5 })).id;
  },

  command: (lease) => async () => {
    const curl = [
      "curl",
      "-sS",
      "--fail-with-body",
      "-d",
      "charge=ch_1",
      "http://stripe.example.test/v1/refunds",
    ];
    return (await promisify(execFile)("ringfence", ["exec", "--", ...curl], { env: await lease.env() }))
      .stdout;
  },

  mcp_http(lease) {
    const { StreamableHTTPClientTransport } = require("@modelcontextprotocol/client");
    return toolOf(
      new StreamableHTTPClientTransport(new URL(`${gateway}/notes/mcp`), {
        fetch: ringfence.gatewayFetch(lease),
      }),
      lease,
    );
  },

  async mcp_stdio(lease) {
    const { StdioClientTransport } = require("@modelcontextprotocol/client/stdio");
    return toolOf(
      new StdioClientTransport({ command: "ringfence", args: ["mcp"], env: await lease.env() }),
      lease,
    );
  },
};

async function toolOf(transport, { job: path }) {
  const { Client } = require("@modelcontextprotocol/client");
  const host = new Client({ name: "worker", version: "1" });
  hosts.push(host);
  await host.connect(transport);
  const write = async () =>
    (await host.callTool({ name: "write", arguments: { path, text: "written" } })).content[0].text;

  // Outside a step, only a read is possible.
  assert.ok(!(await host.callTool({ name: "read", arguments: { path } })).isError);
  assert.match(await write(), /step/);
  return write;
}

async function work(lease) {
  const write = await CLIENTS[process.argv[2]](lease);
  return lease.step("write", null, async () => {
    const result = await write();
    if (lease.attempt === 1) throw new Error(`the first attempt fails after ${result}`);
    return result;
  });
}

const client = new ringfence.Client();
const attempt = () => client.take(process.argv[3], { ttlMs: 60_000 }, work);
await attempt().catch(console.error);
console.log(await attempt());
for (const each of [...hosts, client]) await each.close();
