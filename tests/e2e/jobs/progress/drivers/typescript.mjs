// Runs the commands in `driver.py` with the TypeScript SDK.
import { createInterface } from "node:readline";
import { Client, gatewayFetch, guardFetch } from "../../../../../sdk/typescript/dist/index.js";

const TTL = { ttlMs: 120_000, waitMs: 60_000 };
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const client = new Client();
let latestError;

// A context has the lease, and the source of its adapters. In a try of the guide's loop, it also has that try's `fetch`.
const COMMANDS = {
  lease: ({ scope }) =>
    client.run("progress", (run) => run.lease([{ scope, mode: "optimistic" }], TTL, runUnder)),
  take: ({ job }) => client.take(job, TTL, runUnder),
  step: ({ name, options: { rerunnable, uses_drafts: usesDrafts } }, context) =>
    context.lease.step(name, null, () => runFunction(context), { rerunnable, usesDrafts }),
  retry_on_conflict: (_, { lease }) => lease.retryOnConflict((source) => runFunction({ lease, source })),
  try: ({ rereads }, context) => void (context.ofTry = rereads && guardFetch(context.lease, { rereads })),

  send({ method, url, headers, json, gateway, is_search: read }, { source, ofTry }) {
    const send = gateway
      ? gatewayFetch(source, { url: gateway })
      : (!read && ofTry) || guardFetch(source, { read });
    const body = json ? JSON.stringify(json) : undefined;
    return send(url, { method, headers: { "Content-Type": "application/json", ...headers }, body }).then(
      describeResponse,
    );
  },
};

async function describeResponse(response) {
  return (
    response && {
      status: response.status,
      headers: Object.fromEntries(response.headers),
      body: response.bodyUsed
        ? ""
        : await response
            .clone()
            .text()
            .catch(() => ""),
    }
  );
}

function reply(members) {
  console.log(JSON.stringify(members));
}

function runUnder(lease) {
  return runFunction({ lease, source: lease });
}

function runFunction(context) {
  reply({ running: true });
  return serve({ ...context });
}

/** Executes commands until one ends the function that is running. */
async function serve(context) {
  for (;;) {
    const { value, done } = await lines.next();
    if (done) process.exit();
    const command = JSON.parse(value);
    if (command.do === "return") return command.value;
    if (command.do === "raise") throw command.is_latest ? latestError : new Error("the function has failed");

    try {
      reply({ ok: (await COMMANDS[command.do](command, context)) ?? null });
    } catch (error) {
      const { name, message, response, created } = (latestError = error);
      reply({ error: name, message, response: await describeResponse(response), created });
    }
  }
}

await serve({});
