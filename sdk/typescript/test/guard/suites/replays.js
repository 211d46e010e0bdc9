// One key or approval on two routes that have the same resource, action and command.
import assert from "node:assert/strict";
import { test } from "node:test";
import { FRAMEWORKS } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { PREVIEW, ROUTE, newKey, serve } from "../support/service.js";

const PATHS = ["/items/:id/enable", "/api/v2/items/:id/enable", "/items/:id/disable"];

async function switches(t, { framework, paths = PATHS, ...options } = {}) {
  const add = (routes, path, handler) =>
    options.deadlineMs
      ? routes.effect("POST", path, { ...ROUTE, ...options }, handler)
      : routes.post(path, { ...ROUTE, versioned: false, ...options }, handler);
  const setup = (routes) => paths.forEach((path) => add(routes, path, () => ({ body: path })));
  const service = await serve(t, { framework, setup });
  const key = newKey();
  const reply = (path, headers) => service.send("POST", path, { ...key, ...headers });
  const post = async (path, headers) => (await reply(path, headers)).result;
  return { ...service, key, post, reply };
}

export default function replays() {
  for (const framework of FRAMEWORKS) {
    for (const [kind, options] of [
      ["a write", {}],
      ["an effect", { deadlineMs: 60_000 }],
    ]) {
      test(`${framework.name}: the key of ${kind} is not replayed on another route`, async (t) => {
        const { key, post, send } = await switches(t, { framework, ...options });
        assert.equal(await post("/items/7/enable"), "200 created");
        assert.equal(await post("/items/7/disable"), "422 fingerprint_conflict");
        const { json } = await send("POST", "/items/7/disable", { ...key, ...PREVIEW });
        assert.equal(json.refused.error, "fingerprint_conflict");
        assert.equal(await post("/api/v2/items/7/enable"), "200 replayed");
        assert.equal(await post("/items/7/disable", newKey()), "200 created");
      });
    }
  }

  test("a record without a route is replayed", async (t) => {
    const { key, post } = await switches(t);
    await post("/items/7/enable");
    await postgres.pool.query(
      "UPDATE ringfence.operations SET headers = '[]' WHERE key = $1",
      Object.values(key),
    );
    assert.equal(await post("/items/7/enable"), "200 replayed");
  });

  test("a business key is reused and replayed across routes", async (t) => {
    const { post } = await switches(t, { businessKey: () => "order-1" });
    await post("/items/7/enable", newKey());
    assert.deepEqual(
      [await post("/items/7/disable"), await post("/items/7/disable")],
      ["200 reused", "200 replayed"],
    );
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: an approval fits only the route that asked for it`, async (t) => {
      const { issuer, reply } = await switches(t, { framework });
      const headers = { ...issuer.held(), ...newKey() };
      const { command } = (await reply("/items/7/enable", headers)).json;
      assert.deepEqual(command, { body: null, route: "POST items/enable" });

      // This is also the form of an approval that was open during the upgrade.
      const computed = await reply("/items/7/enable", issuer.approving(headers, "item/7", null));
      assert.deepEqual([computed.result, /its own action/.test(computed.text)], ["409 approval_mismatch", true]);

      const results = [];
      for (const path of ["disable", "enable", "enable", "disable"])
        results.push((await reply(`/items/7/${path}`, issuer.approving(headers, "item/7", command))).result);
      assert.deepEqual(results, ["409 approval_mismatch", "200 created", "200 replayed", "422 fingerprint_conflict"]);
    });
  }

  test("a key that was stored without its route is replayed once its command names it", async (t) => {
    const { issuer, reply } = await switches(t);
    const key = newKey();
    assert.equal((await reply("/items/7/enable", key)).result, "200 created");
    assert.equal((await reply("/items/7/enable", { ...issuer.held(), ...key })).result, "200 replayed");
    assert.equal((await reply("/items/7/disable", { ...issuer.held(), ...key })).result, "422 fingerprint_conflict");
  });
}
