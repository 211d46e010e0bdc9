// Runs the rule for the scenarios in tests/e2e/agent_jobs, whose drivers.py has the same driver for Python.
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { Client, gatewayFetch, NoEffect } from "ringfence";
import { Rule } from "../../dist/agents/rule.js";

const client = new Client();
const workers = new Map();

function take({ worker, assignment, attempt, roles }) {
  return new Promise((resolve, reject) => {
    const left = client.take(assignment, { attempt, ttlMs: 120_000 }, (lease) => {
      const rule = new Rule(lease, roles);
      resolve({});
      return new Promise((leave) => workers.set(worker, { lease, rule, leave, left }));
    });
    left.catch(reject);
  });
}

async function perform(lease, op) {
  if (op.url) {
    const send = op.url.startsWith(process.env.RINGFENCE_GATEWAY_URL) ? gatewayFetch(lease) : fetch;
    const response = await send(op.url, { method: op.method, body: JSON.stringify(op.json) });
    if (!response.ok && !op.unchecked) throw new Error(`status ${response.status}`);
    return response.text();
  }
  if (op.once) {
    const options = { resource: `order/${lease.job}/card`, action: "pay", slot: lease.job };
    return lease.once(options, () => perform(lease, op.effect))(op.once);
  }
  if (op.raise) throw op.raise === "NoEffect" ? new NoEffect() : new Error(op.raise);
  if (op.return) return { large: "x".repeat(40_000), opaque: () => {}, secret: lease.run.token }[op.return];
  return JSON.stringify(await handle(op));
}

const OPERATIONS = {
  take,
  async call({ call, body }, { lease, rule }) {
    const { output, notice, receipts } = await rule.call({ ...call, input: call.arguments }, async () => {
      let result;
      for (const op of body) result = await perform(lease, op);
      return result;
    });
    return { text: notice ?? String(output), receipts };
  },
  finish: async ({ dismiss }, { rule }) => ({
    calls: await rule.finish(true, ({ tool }) => dismiss.includes(tool)),
  }),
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
    return { error: error.name, text: error.message, calls: error.calls };
  }
}

const server = createServer(async (request, response) =>
  response.end(JSON.stringify(await handle(await json(request)))),
);
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
