import assert from "node:assert/strict";
import { describe, it, mock } from "node:test";
import { runInNewContext } from "node:vm";
import { canonicalJson } from "ringfence";
import { client, collect, slotOn, states, mustNotRun } from "./fixture.js";

class Money {
  #cents;
  constructor(cents) {
    this.currency = "EUR";
    this.#cents = cents;
  }
  cents() {
    return this.#cents;
  }
}

const amounts = new WeakMap();
class Compiled {
  currency = "EUR";
  constructor(cents) {
    amounts.set(this, cents);
  }
  get cents() {
    return amounts.get(this);
  }
}

class Refund {
  constructor(cents) {
    this.cents = cents;
  }
  get euros() {
    return this.cents / 100;
  }
}

const operationOf = async ({ resource }) => (await collect(client.operations({ resource })))[0];

describe("run-once commands", { concurrency: 4, timeout: 120_000 }, () => {
  const pairs = {
    URLSearchParams: [new URLSearchParams("amount=5"), new URLSearchParams("amount=500")],
    Map: [new Map([["amount", 5]]), new Map([["amount", 500]])],
    Set: [new Set([5]), new Set([500])],
    RegExp: [/a/, /a/i],
    ArrayBuffer: [Uint8Array.of(1).buffer, Uint8Array.of(2).buffer],
    BigInt: [5n, "5"],
    "an object that looks like a BigInt": [5n, { $ringfence: "BigInt", value: "5" }],
  };
  for (const [name, [first, second]] of Object.entries(pairs)) {
    it(`tell apart ${name}`, async () => {
      const work = mock.fn(({ value }) => value === first);
      const call = client.once(slotOn(), work);
      assert.deepEqual([await call({ value: first }), await call({ value: first })], [true, true]);
      await assert.rejects(call({ value: second }), { code: "fingerprint_conflict" });
      assert.equal(work.mock.callCount(), 1);
    });
  }

  it("hide a password, which still identifies the call", async () => {
    const options = slotOn();
    const call = client.once(options, ({ password }) => password.length);
    assert.deepEqual([await call({ password: "hunter2" }), await call({ password: "hunter2" })], [7, 7]);
    await assert.rejects(call({ password: "hunter3" }), { code: "fingerprint_conflict" });
    assert.deepEqual((await operationOf(options)).command, { password: "(hidden)" });
  });

  it("are rejected before the claim if different inputs would look alike", async () => {
    const [options, circular] = [slotOn(), {}];
    circular.self = circular;
    const hidden = [new Money(5), new Compiled(5), Object.create({ cents: 5 }), { [Symbol("cents")]: 5 }];
    const builtIn = [new Blob(["5"]), new FormData(), new Headers(), new Error("5"), Promise.resolve(5)];
    const inexact = [
      NaN,
      Infinity,
      2 ** 53,
      new Date(NaN),
      Float64Array.of(NaN),
      () => 5,
      Symbol(),
      circular,
    ];
    for (const value of [...hidden, ...builtIn, ...inexact]) {
      await assert.rejects(client.once(options, mustNotRun)({ items: [value] }), {
        name: "InvalidRequest",
        message: /input\.items\[0\].*`command`/,
      });
    }
    for (const value of [...hidden, new Date(NaN)]) assert.throws(() => canonicalJson(value), TypeError);
    assert.deepEqual(await states(options), []);
    const call = client.once({ ...options, command: (money) => money.cents() }, (money) => money.cents());
    assert.equal(await call(new Money(5)), 5);
  });

  it("are the JSON of inputs that have a faithful one", async () => {
    const options = slotOn();
    const input = {
      builtIn: [new Date(0), new URL("https://shop.test/"), Buffer.from("a"), Uint8Array.of(1, 2), Object(5)],
      instance: new Refund(5),
      otherRealm: runInNewContext("({ list: [{}], at: new Date(0) })"),
      bare: Object.create(null),
      absent: undefined,
      holes: [undefined],
    };
    await client.once(options, () => {})(input);
    assert.deepEqual((await operationOf(options)).command, JSON.parse(JSON.stringify(input)));
  });

  it("are not executed with an input that has changed since the call", async () => {
    const [options, input] = [slotOn(), { amount: 5 }];
    const result = client.once(options, mustNotRun)(input);
    input.amount = 500;
    await assert.rejects(result, { name: "NoEffect", message: /changed/ });
    assert.deepEqual(await states(options), ["queued"]);
    assert.deepEqual((await operationOf(options)).command, { amount: 5 });
  });

  it("must be explicit if the function depends on an instance", async () => {
    const options = slotOn();
    class Account {
      constructor(name, extra) {
        this.name = name;
        this.refund = client.once({ ...options, ...extra }, (cents) => `${cents} to ${this.name}`);
      }
    }
    assert.throws(() => new Account("ann"), /uses `this`/);
    assert.throws(() => client.once(options, Money.prototype.cents.bind(new Money(5))), /uses `this`/);
    const account = (name) => new Account(name, { command: (cents) => ({ cents, name }) });
    assert.equal(await account("ann").refund(5), "5 to ann");
    await assert.rejects(account("bob").refund(5), { code: "fingerprint_conflict" });
    const wrapper = function (...args) {
      // Neither this comment nor a string counts.
      return ((text) => `this ${text}, ${"and this."}`.length).apply(this, args);
    };
    assert.equal(await client.once(slotOn(), wrapper)("a"), 17);
  });
});

describe("run-once results", { concurrency: 4, timeout: 120_000 }, () => {
  const results = {
    undefined: undefined,
    null: null,
    BigInt: 2n ** 70n,
    "built-in types": {
      at: new Date(0),
      numbers: [NaN, -Infinity, 1e300, undefined],
      bytes: [
        Buffer.from("ab"),
        Uint8Array.of(1, 2, 3).subarray(1),
        Float64Array.of(0.5),
        new ArrayBuffer(2),
      ],
      nested: new Map([[new Date(1), new Set([1n])]]),
      pattern: /a/giu,
      lookalike: { $ringfence: "Date", value: "1970" },
      parsed: JSON.parse('{"__proto__": 1}'),
    },
  };
  for (const [name, result] of Object.entries(results)) {
    it(`keep ${name} on the first call and on a replay`, async () => {
      const options = slotOn();
      assert.deepEqual(await client.once(options, () => result)(), result);
      assert.deepEqual(await client.once(options, mustNotRun)(), result);
    });
  }

  it("keep URLs and their parameters", async () => {
    const call = client.once(slotOn(), () => [new URL("https://shop.test/a"), new URLSearchParams("a=1")]);
    for (const [url, query] of [await call(), await call()])
      assert.deepEqual([url.pathname, query.get("a")], ["/a", "1"]);
  });

  it("are recorded unchanged if they are plain JSON", async () => {
    const [options, result] = [slotOn(), { id: 7, at: "1970-01-01T00:00:00.000Z", tags: [null] }];
    await client.once(options, () => result)();
    assert.deepEqual((await operationOf(options)).result.body, result);
  });

  it("get their class from `parse`, also if a person recorded them", async () => {
    const parse = ({ cents }) => new Refund(cents);
    const call = client.once({ ...slotOn(), parse }, () => new Refund(500));
    assert.deepEqual([(await call()).euros, (await call()).euros], [5, 5]);
    const crashed = client.once({ ...slotOn(), parse }, () => Promise.reject(new RangeError()));
    const { operation } = await crashed().catch((error) => error);
    const result = { body: { cents: 700 } };
    await client.resolveOperation(operation, { state: "succeeded", evidence: "checked", result });
    assert.equal((await crashed()).euros, 7);
  });

  it("reach the first caller even if they cannot be recorded", async () => {
    for (const [options, result] of [
      [slotOn(), new Money(5)],
      [slotOn(), new Response()],
      [slotOn(), "x".repeat(270_000)],
    ]) {
      assert.equal(await client.once(options, () => result)(), result);
      await assert.rejects(client.once(options, mustNotRun)(), { name: "Gone" });
      assert.deepEqual(await states(options), ["succeeded"]);
    }
  });

  it("are read as the Python client records them", async () => {
    for (const [outcome, error] of [
      [
        { state: "failed", result: { body: "declined" } },
        { name: "Failed", message: "declined" },
      ],
      [{ state: "succeeded", result: { reference: "result not stored" } }, { name: "Gone" }],
    ]) {
      const call = client.once(slotOn(), () => Promise.reject(new RangeError()));
      const { operation } = await call().catch((error) => error);
      await client.resolveOperation(operation, { ...outcome, evidence: "checked" });
      await assert.rejects(call(), error);
    }
  });
});

describe("run-once mistakes", { timeout: 120_000 }, () => {
  it("rejects a placeholder in a constant", () => {
    const define = (options) => client.once({ ...slotOn(), ...options }, () => {});
    for (const name of ["slot", "businessKey", "resource", "expectedVersion"]) {
      for (const text of ["{alert}", "a/{input.id}", "{ids[0]}"])
        assert.throws(() => define({ [name]: text }), { name: "ConfigurationError", message: /function/ });
    }
    for (const slot of ['{"a":1}', "{a:1}", "{}", "{1}"]) define({ slot });
  });

  it("rejects a `command` that returns nothing for an input", async () => {
    const options = slotOn();
    const call = client.once({ ...options, command: () => {} }, mustNotRun);
    await assert.rejects(call({ cents: 5 }), { name: "InvalidRequest", message: /returned nothing/ });
    assert.deepEqual(await states(options), []);
    assert.equal(await client.once({ ...slotOn(), command: () => null }, () => 1)({ cents: 5 }), 1);
    assert.equal(await client.once({ ...slotOn(), command: (input) => input }, () => 1)(), 1);
  });

  it("names the slot that has another command", async () => {
    const call = client.once(slotOn(), () => {});
    await call(1);
    const error = await call(2).catch((error) => error);
    assert.deepEqual([error.name, error.code, error.status], ["Conflict", "fingerprint_conflict", 422]);
    assert.match(error.message, /the slot ".*use a new slot/);
  });
});
