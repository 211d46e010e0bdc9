// Runs the commands of the scenarios with the TypeScript SDK. The README describes them.
import { createInterface } from "node:readline";
import { setImmediate } from "node:timers/promises";
import ringfence from "../../../../../sdk/typescript/dist/index.js";

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const [clients, workers] = [new Map(), new Map()];

class Crash extends Error {
  name = "Crash";
}

function clientOf({ url, token }) {
  if (!clients.has(url + token))
    clients.set(url + token, new ringfence.Client({ url, token, timeoutMs: 60_000 }));
  return clients.get(url + token);
}

/** Keeps the callback of `take` running until a later command ends it. */
function take(command) {
  const { assignment, ttl_ms: ttlMs, wait_ms: waitMs, attempt, headers, routing, moved } = command;
  const signed =
    headers && ((url, init) => fetch(url, { ...init, headers: { ...headers, ...init.headers } }));
  return new Promise((taken, failed) => {
    const ended = clientOf(command).take(
      assignment,
      { scopes: command.scope, ttlMs, waitMs, attempt, routing, moved, fetch: signed },
      (lease) =>
        new Promise((resolve) => {
          workers.set(command.worker, { lease, end: (result) => (resolve(result), ended) });
          taken(lease.attempt);
        }),
    );
    ended.catch(failed);
  });
}

const COMMANDS = {
  take,
  assign: ({ job, scope, redo, wait_ms: waitMs, ...rest }) =>
    clientOf(rest).assignJob(job, scope, { redo, waitMs }),
  cancel: ({ assignment, only_this_id: onlyThisId, ...rest }) =>
    clientOf(rest).cancelAssignment(assignment, { onlyThisId }),
  step: ({ name, arguments: input, undoes, rerunnable, uses_drafts }, { lease }) =>
    lease.step(name, input, runFunction, {
      undoes,
      rerunnable,
      ...(uses_drafts === false && { usesDrafts: false }),
    }),
  retry_on_conflict: (_, worker) =>
    worker.lease.retryOnConflict(async (fetch) => {
      worker.fetch = fetch;
      try {
        return await runFunction();
      } finally {
        delete worker.fetch;
      }
    }),
  once: ({ resource, action, slot, arguments: input, accept }, { lease }) =>
    lease.once(
      { resource, action, slot, approvalWaitMs: 0, ...(accept && { accept }) },
      runFunction,
    )(input),
  env: (_, { lease }) => lease.env(),
  finish: (_, { end }) => end(),
  pause: (_, { lease, end }) => end(lease.pause()),
  release: (_, { end }) => end(Promise.reject(new Crash())).catch(() => {}),

  async send(
    { via, url, name, method, headers, body, wait_ms: waitMs, request_approval: requestApproval },
    { lease, fetch: source = lease },
  ) {
    // A released SDK rejects an option that it does not know.
    const options = {
      name,
      ...(waitMs && { waitMs }),
      ...(requestApproval === false && { requestApproval }),
    };
    const send =
      via === "guard" ? ringfence.guardFetch(source, options) : ringfence.gatewayFetch(source, { url, name });
    return describeResponse(await send(url, { method, headers, body }));
  },

  async resume(_, { lease }) {
    const history = await lease.resume();
    const writes = history.writes.map(async (write) => ({
      ...write,
      response: await describeResponse(write.response),
    }));
    return {
      text: `${history}`,
      may_be_incomplete: history.mayBeIncomplete,
      writes: await Promise.all(writes),
    };
  },
};

async function describeResponse(response) {
  return (
    response && {
      status: response.status,
      headers: Object.fromEntries(response.headers),
      body: await response.text(),
    }
  );
}

async function reply(members) {
  // Node prints a warning in a later tick.
  await setImmediate();
  console.log(JSON.stringify(members));
}

async function runFunction() {
  await reply({ running: true });
  return serve();
}

/** Executes commands until one ends the function that is running. */
async function serve() {
  for (;;) {
    const { value, done } = await lines.next();
    if (done) process.exit();
    const command = JSON.parse(value);
    if (command.do === "return") return command.value ?? undefined;
    if (command.do === "raise") throw new (ringfence[command.error] ?? Crash)("the function has failed");

    try {
      await reply({ ok: (await COMMANDS[command.do](command, workers.get(command.worker))) ?? null });
    } catch ({ name, code, message, created, response }) {
      await reply({ error: name, code, message, created, response: await describeResponse(response) });
    }
  }
}

await serve();
