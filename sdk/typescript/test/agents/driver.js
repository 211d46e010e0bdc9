// Runs the rule for the scenarios in tests/e2e/jobs/agents, whose drivers.py has the same driver for Python.
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { Client, gatewayFetch, guardFetch, NoEffect } from "ringfence";
import { Refused } from "ringfence/ai";
import { Rule } from "../../dist/agents/execution/rule.js";

const POSITION = "Ringfence-Read-Position";
const client = new Client();
const workers = new Map();

function take({ worker, assignment, attempt, moved, roles }) {
  return new Promise((resolve, reject) => {
    const left = client.take(assignment, { attempt, moved, ttlMs: 120_000 }, (lease) => {
      const rule = new Rule(lease, roles);
      resolve({});
      return new Promise((leave) => workers.set(worker, { lease, rule, leave, left }));
    });
    left.catch(reject);
  });
}

async function send(lease, { method, url, json, via, etag, position, read, ...op }) {
  const headers = { "Content-Type": "application/json", ...op.headers };
  if (etag) headers["If-Match"] = (await send(lease, etag)).headers.get("ETag");
  if (position) headers[POSITION] = (await send(lease, position)).headers.get(POSITION);
  const init = { method, headers, body: JSON.stringify(json) };

  if (via === "guard") return guardFetch(lease, read && { read })(url, init);
  const isGateway = via || url.startsWith(process.env.RINGFENCE_GATEWAY_URL);
  return (isGateway ? gatewayFetch(lease, { url }) : fetch)(url, init);
}

async function performAll(lease, body) {
  let result;
  for (const op of body) result = await perform(lease, op);
  return result;
}

async function perform(lease, op) {
  if (op.runs) return performAll(lease, op.runs.shift());
  if (op.url) {
    const response = await send(lease, op);
    if (!response.ok && !op.unchecked) throw new Error(`status ${response.status}`);
    const text = await response.text();
    if (op.headers?.["MCP-Protocol-Version"] && text.includes('"isError":true')) throw new Error(text);
    return text;
  }
  if (op.step) {
    const step = lease.step(op.step, null, () => perform(lease, op.effect), op.options);
    return op.caught ? step.catch(() => "ignored") : step;
  }
  if (op.once) {
    const { resource = `order/${lease.job}/card`, action = "pay" } = op;
    const options = { resource, action, slot: lease.job, approvalWaitMs: 0 };
    return lease.once(options, () => perform(lease, op.effect))(op.once);
  }
  if (op.refuse) throw new Refused(op.refuse);
  if (op.raise) throw op.raise === "NoEffect" ? new NoEffect() : new Error(op.raise);
  if (op.return) return { large: "x".repeat(40_000), opaque: () => {}, secret: lease.run.token }[op.return];
  return JSON.stringify(await handle(op));
}

const OPERATIONS = {
  take,
  async call({ call, body }, { lease, rule }) {
    const request = { ...call, input: call.arguments };
    const { output, notice, receipts } = await rule.call(request, () => performAll(lease, body));
    return { text: notice ?? String(output), receipts };
  },
  finish: async ({ dismiss }, { rule }) => ({
    calls: await rule.finish(true, ({ tool }) => dismiss.includes(tool)),
    dismissed: rule.dismissed,
  }),
  finishAsync: async ({ dismiss }, { rule }) => ({
    calls: await rule.finish(true, async ({ tool }) => setTimeout(1, dismiss.includes(tool))),
  }),
  unwrapped: async ({ body }, { lease }) => void (await perform(lease, body)),
  check: (_, { rule }) => rule.check(),
  pause: (_, { lease }) => lease.pause(),
  leave(_, { leave, left }) {
    leave();
    return left;
  },
};

async function handle(command) {
  try {
    return (await OPERATIONS[command.op](command, workers.get(command.worker))) ?? {};
  } catch (error) {
    return { error: error.name, text: error.message, calls: error.calls, approvals: error.approvals };
  }
}

const server = createServer(async (request, response) =>
  response.end(JSON.stringify(await handle(await json(request)))),
);
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
