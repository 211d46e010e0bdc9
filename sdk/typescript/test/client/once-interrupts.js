import assert from "node:assert/strict";
import { describe, it, mock } from "node:test";
import { gatewayFetch } from "ringfence";
import { serve } from "../support/servers.js";
import { client, json, keep, newRun, slotOn } from "./fixture.js";

const [OPEN, CLOSED] = [
  ["GraphInterrupt", 2],
  ["OutcomeUnknown", 1],
];

/** Calls twice a function that interrupts. Returns the error's name and the number of executions. */
async function callTwice(options) {
  const work = mock.fn(() => {
    throw Object.assign(new Error(), { name: "GraphInterrupt", interrupts: [] });
  });
  const call = client.once({ ...slotOn(), ...options }, work);
  const { name } = await call().catch((error) => error);
  await assert.rejects(call(), { name });
  return [name, work.mock.callCount()];
}

describe("a run-once function that interrupts", { timeout: 120_000 }, () => {
  it("runs again only if `noEffect` accepts the error", async () => {
    assert.deepEqual(await callTwice({}), CLOSED);
    assert.deepEqual(await callTwice({ noEffect: ({ name }) => name === "GraphInterrupt" }), OPEN);
  });
});

describe("a run-once function with async options", { timeout: 120_000 }, () => {
  it("awaits `noEffect`", async () => {
    assert.deepEqual(await callTwice({ noEffect: async () => true }), OPEN);
    assert.deepEqual(await callTwice({ noEffect: async () => false }), CLOSED);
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
