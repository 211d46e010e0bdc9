import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { FinalRejection, Rejection } from "ringfence/guard";
import { FRAMEWORKS } from "../support/frameworks.js";
import { CREATE, PREVIEW, READ, newKey, serve } from "../support/service.js";

const DEADLINE_MS = 60_000;
const PAID = { status: 201, body: { paid: true } };
const throws = (error) => () => Promise.reject(error);
const timeout = throws(new Error("timeout"));

/** `provider.call` is the handler. `expire()` moves the guard's clock past the deadline. */
async function payments(t, call, options, framework) {
  const provider = { call, claims: [] };
  let offset = 0;
  const route = { resource: "item/{id}", action: "pay", deadlineMs: DEADLINE_MS, previews: true, ...options };
  const setup = (routes) =>
    routes.effect(
      "POST",
      "/items/:id",
      route,
      (claim) => (provider.claims.push(claim), provider.call(claim)),
    );
  const service = await serve(t, { framework, setup, clock: () => Date.now() + offset });
  const key = newKey();
  const pay = async (headers) =>
    (await service.send("POST", `/items/${service.id}`, { ...key, ...headers })).result;
  return { ...service, provider, pay, expire: () => (offset += 2 * DEADLINE_MS) };
}

export default function effects() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: an effect runs once, and blocks resends and other writes meanwhile`, async (t) => {
      const seen = [];
      const call = async () => (seen.push(await pay(), await result(CREATE)), PAID);
      const { pay, provider, result } = await payments(t, call, {}, framework);
      assert.equal(await pay(PREVIEW), "200 previewed");
      assert.deepEqual([await pay(), await pay()], ["201 created", "201 replayed"]);
      assert.deepEqual([seen, provider.claims.length], [Array(2).fill("409 operation_in_progress"), 1]);
    });
  }

  for (const [name, call, first, retry] of [
    ["a rejection frees the key", throws(new Rejection("forbidden", "no")), "403 forbidden", "201 created"],
    [
      "a final rejection is replayed",
      throws(new FinalRejection("forbidden", "no")),
      "403 forbidden",
      "403 forbidden",
    ],
    ["a status of 402 is replayed", () => ({ status: 402 }), "402 created", "402 replayed"],
    ["a status of 502 is unknown", () => ({ status: 502 }), "409 outcome_unknown", "409 outcome_unknown"],
    ["an exception is unknown", timeout, "409 outcome_unknown", "409 outcome_unknown"],
    [
      "an `internal` rejection is unknown",
      throws(new Rejection("internal", "no")),
      "409 outcome_unknown",
      "409 outcome_unknown",
    ],
    ["an invalid result is unknown", () => undefined, "409 outcome_unknown", "409 outcome_unknown"],
  ]) {
    test(name, async (t) => {
      const { expire, pay, provider } = await payments(t, call);
      assert.equal(await pay(), first);
      provider.call = () => PAID;
      expire();
      assert.equal(await pay(), retry);
    });
  }

  test("after the deadline, a retry calls the provider only if the look-up finds nothing", async (t) => {
    let lookUp = timeout;
    const { expire, pay, provider } = await payments(t, timeout, { lookUp: () => lookUp() });
    assert.equal(await pay(), "503 busy");
    lookUp = () => undefined;
    assert.deepEqual([await pay(), await pay()], ["409 outcome_unknown", "409 operation_in_progress"]);
    for (const [next, expected] of [
      [timeout, "409 outcome_unknown"],
      [() => undefined, "409 outcome_unknown"],
      [() => PAID, "201 created"],
    ]) {
      lookUp = next;
      expire();
      assert.equal(await pay(), expected);
    }
    const [first, second, ...others] = provider.claims;
    assert.deepEqual(
      [first.inDoubt, second.inDoubt, second.stableKey, others],
      [false, true, first.stableKey, []],
    );
  });

  test("a slow look-up does not start the call", async (t) => {
    const lookUp = async ({ signal }) => void (signal.aborted || (await once(signal, "abort")));
    const { pay, provider } = await payments(t, () => PAID, { deadlineMs: 100, lookUp });
    assert.deepEqual([await pay(), provider.claims], ["503 busy", []]);
  });

  test("an attempt that was claimed again cannot free the key", async (t) => {
    const { expire, pay, provider } = await payments(t, undefined, { lookUp: () => undefined });
    provider.call = async () => {
      provider.call = timeout;
      expire();
      await pay();
      throw new Rejection("forbidden", "no");
    };
    assert.deepEqual([await pay(), await pay()], ["409 invalid_transition", "409 operation_in_progress"]);
  });

  test("an unknown effect is listed and resolved", async (t) => {
    const call = (claim) => ((claim.reference = "ch_1"), timeout());
    const { errors, expire, guard, id, pay, provider, result } = await payments(t, call);
    await pay();
    assert.equal(errors[0].cause.message, "timeout");
    assert.equal(await result(CREATE), "409 outcome_unknown");
    const [operation] = await guard.unknown();
    const { resource, reference, stableKey } = operation;
    assert.deepEqual([resource, reference, stableKey], [`item/${id}`, "ch_1", provider.claims[0].stableKey]);

    const nothing = new Rejection("not_found", "no charge");
    await assert.rejects(guard.resolve(operation, nothing, "statement"), { code: "operation_in_progress" });
    await assert.rejects(guard.resolve(operation, PAID, " "), /`evidence` is empty/);
    await assert.rejects(guard.resolve({ ...operation, key: "other" }, PAID, "statement"), {
      code: "not_found",
    });
    expire();
    await guard.resolve(operation, nothing, "statement");
    assert.deepEqual([await pay(), provider.claims.length], ["409 outcome_unknown", 2]);
    await guard.resolve(operation, PAID, "statement");
    await assert.rejects(guard.resolve(operation, PAID, "statement"), { code: "invalid_transition" });
    assert.deepEqual(
      [await pay(), await result(CREATE), await guard.unknown()],
      ["201 replayed", "200 created", []],
    );
  });

  test("the version is checked before the effect", async (t) => {
    const version = async (db, _, req) => (await db.query(READ, [req.params.id])).rows[0]?.version;
    const { pay, provider, put } = await payments(t, () => PAID, { version });
    await put(CREATE);
    assert.deepEqual(
      [await pay(), await pay({ "if-match": '"2"' })],
      ["428 precondition_required", "412 stale_version"],
    );
    assert.deepEqual([await pay({ "if-match": '"1"' }), provider.claims.length], ["201 created", 1]);
  });
}
