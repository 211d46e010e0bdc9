import assert from "node:assert/strict";
import { before, describe, it, mock } from "node:test";
import { gatewayFetch, guardFetch } from "ringfence";
import { serve } from "../support/servers.js";
import { client, json, keep, newRun, slotOn, store } from "./fixture.js";

let url;
const write = (_, attempt) => guardFetch(attempt)(url, json("POST", 5));
const [OPEN, CLOSED] = [
  ["GraphInterrupt", 2],
  ["OutcomeUnknown", 1],
];

/** Calls twice a function that interrupts after `step`. Returns the error's name and the number of executions. */
async function callTwice(options, step, cause) {
  const work = mock.fn(async (...args) => {
    await step?.(...args);
    throw Object.assign(new Error("", { cause }), { name: "GraphInterrupt", interrupts: [] });
  });
  const call = client.once({ ...slotOn(), ...options }, work);
  const { name } = await call().catch((error) => error);
  await assert.rejects(call(), { name });
  return [name, work.mock.callCount()];
}

describe("a run-once function that interrupts", { timeout: 120_000 }, () => {
  before(
    async () =>
      ({ url } = await keep(
        serve(({ path }, response) => response.writeHead(Number(path.slice(1)) || 200).end()),
      )),
  );

  it("does not run again if it has a store", async () => {
    assert.deepEqual(await callTwice({ store }), CLOSED);
  });

  it("does not run again after a write", async (t) => {
    const gateway = gatewayFetch(await newRun(t), { url });
    for (const step of [
      write,
      (_, { lease }) => guardFetch(lease)(url, json("POST", 5)),
      (_, attempt) => attempt.headers(),
      () => gateway("/", json("POST", 5)),
    ])
      assert.deepEqual(await callTwice({}, step), CLOSED);
  });

  it("runs again only if all of its writes were rejected", async () => {
    const getting =
      (...statuses) =>
      async (_, attempt) => {
        for (const status of statuses) await guardFetch(attempt)(`${url}/${status}`, json("POST", 5));
      };
    assert.deepEqual(await callTwice({}, getting(400, 412)), OPEN);
    for (const status of [200, 303, 408, 502])
      assert.deepEqual(await callTwice({}, getting(status, 400)), CLOSED);
  });

  it("does not run again after a timeout", async () => {
    const cause = new TypeError("fetch failed", { cause: new DOMException("", "TimeoutError") });
    assert.deepEqual(await callTwice({}, undefined, cause), CLOSED);
  });

  it("runs again after reads and previews, with a warning until `noEffect` accepts the error", async (t) => {
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    const warned = () => mock.calls.some(({ arguments: [message] }) => message.includes("interrupt()"));
    const noEffect = ({ name }) => name === "GraphInterrupt";
    for (const options of [{ noEffect }, { noEffect, store }])
      assert.deepEqual(await callTwice(options, write), OPEN);
    assert.ok(!warned());
    const look = async (_, attempt) => {
      await guardFetch(attempt)(url);
      await guardFetch(attempt)(url, json("POST", 5, { "Ringfence-Preview": "true" }));
    };
    assert.deepEqual(await callTwice({}, look, new RangeError()), OPEN);
    assert.ok(warned());
  });
});

describe("a run-once function with async options", { timeout: 120_000 }, () => {
  it("awaits `noEffect`", async () => {
    assert.deepEqual(await callTwice({ store, noEffect: async () => true }), OPEN);
    assert.deepEqual(await callTwice({ store, noEffect: async () => false }), CLOSED);
  });

  it("awaits `parse`, whose failure does not hide the first result", async (t) => {
    t.mock.method(process, "emitWarning", () => {});
    const call = client.once({ ...slotOn(), parse: () => Promise.reject(new RangeError()) }, () => 7);
    assert.equal(await call(), 7);
    await assert.rejects(call(), RangeError);
  });

  it("rejects a promise for anything that identifies the call", async () => {
    const work = mock.fn();
    for (const option of ["slot", "resource", "command", "expectedVersion", "businessKey"]) {
      const call = client.once({ ...slotOn(), [option]: async () => "a" }, work);
      await assert.rejects(call(), { name: "InvalidRequest", message: new RegExp(`${option}.*promise`) });
    }
    assert.equal(work.mock.callCount(), 0);
  });
});

describe("a run-once function that writes through the gateway", { timeout: 120_000 }, () => {
  it("is warned only if it is the blocker", async (t) => {
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    const headers = {
      "Ringfence-Error": "operation_in_progress",
      "Content-Type": "application/problem+json",
    };
    const { url } = await keep(
      serve(({ path }, response) =>
        response.writeHead(503, headers).end(JSON.stringify({ operation: path.slice(1) })),
      ),
    );
    const gateway = gatewayFetch(await newRun(t), { url });
    const isWarned = async (blocker) => {
      await gateway(`/${blocker}`, json("POST", 5));
      return mock.calls.some(({ arguments: [text] }) => text.includes("blocks its own gateway write"));
    };

    const call = client.once(slotOn(), async (_, { operation }) => [
      await isWarned("op_other"),
      await isWarned(operation.id),
    ]);
    assert.deepEqual(await call(), [false, true]);
  });
});
