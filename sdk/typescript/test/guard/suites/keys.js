import assert from "node:assert/strict";
import { test } from "node:test";
import express from "express";
import { Client } from "ringfence";
import { until } from "../../support/wait.js";
import { CREATE, Issuer, PREVIEW, listen, serve } from "../support/service.js";

/** Starts a guard whose node publishes `node.jwks`. */
async function serveWithNode(t, options) {
  const issuer = new Issuer();
  const node = { jwks: issuer.jwks, fetches: 0 };
  const app = express().get("/.well-known/jwks.json", (_req, res) => {
    node.fetches++;
    res.json(node.jwks);
  });
  const client = new Client({ url: await listen(t, app) });
  t.after(() => client.close());
  const service = await serve(t, { client, issuer, follow: false, receipts: false, ...options });
  return { ...service, node };
}

export default function keys() {
  test("a guard needs a token or fixed keys", async (t) => {
    await assert.rejects(serveWithNode(t, { jwks: undefined }), /no `target` token/);
    const { result } = await serveWithNode(t);
    assert.equal(await result({ "if-none-match": "*" }), "200 created");
  });

  test("a new key is fetched on first use, and unknown keys are rate limited", async (t) => {
    const { guard, node, result } = await serveWithNode(t);
    const rotated = new Issuer(guard.cluster);
    node.jwks = rotated.jwks;
    const started = performance.now();
    const results = await Promise.all([1, 2].map(() => result({ ...PREVIEW, ...rotated.grant(5) })));
    assert.deepEqual(results, ["200 previewed", "200 previewed"]);
    for (let count = 0; count < 10; count++) {
      assert.equal(await result({ ...CREATE, ...new Issuer(guard.cluster).grant(5) }), "401 unauthenticated");
    }
    assert.ok(node.fetches <= 1 + (performance.now() - started) / 5000);
  });

  test("a verified grant does not vouch for a copy with other claims or another signature", async (t) => {
    const { issuer, result } = await serve(t);
    const [first, second] = [5, 6].map((fence) => issuer.grant(fence)["ringfence-grant"].split("."));
    const send = (...parts) => result({ ...PREVIEW, "ringfence-grant": parts.join(".") });
    assert.equal(await send(...first), "200 previewed");
    for (let count = 0; count < 2; count++) {
      assert.equal(await send(first[0], second[1], first[2]), "401 unauthenticated");
      assert.equal(await send(first[0], first[1], second[2]), "401 unauthenticated");
    }
  });

  test("a removed key stops working", async (t) => {
    const { guard, node, result } = await serveWithNode(t, { keyRefreshMs: 50 });
    assert.equal(await result(PREVIEW), "200 previewed");
    node.jwks = new Issuer(guard.cluster).jwks;
    await until("the key is dropped", async () => (await result(PREVIEW)) === "401 unauthenticated");
  });

  test("another cluster's keys do not replace the cached ones", async (t) => {
    const { errors, guard, node, result } = await serveWithNode(t);
    const other = new Issuer();
    node.jwks = other.jwks;
    assert.equal(
      await result({ ...CREATE, ...other.grant(5, { iss: guard.cluster }) }),
      "401 unauthenticated",
    );
    assert.match(errors[0].cause.message, /belong to cluster/);
    assert.equal(await result(CREATE), "200 created");
  });
}
