// Every input that can change the effect is in the fingerprint or rejected.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import express4 from "express4";
import { Hono } from "hono";
import { validator } from "hono/validator";
import { fingerprint } from "ringfence";
import { EXPRESS, FASTIFY, FRAMEWORKS, HONO } from "../support/frameworks.js";
import { CREATE, PREVIEW, ROUTE, newKey, serve } from "../support/service.js";

const FORM = { "content-type": "application/x-www-form-urlencoded" };
const UNVERSIONED = { ...ROUTE, versioned: false };
const CONCEALED = { hmac: "HMAC" };
const withoutHmac = (name, value) => (name === "hmac" ? "HMAC" : value);
const digest = (text) => `sha256:${createHash("sha256").update(text).digest("hex")}`;

/** `commandOf` returns the fingerprinted command of a request, or its error. */
async function previewer(t, { route, ...options }) {
  const service = await serve(t, { route: { versioned: false, ...route }, handler: () => ({}), ...options });
  const commandOf = async (path, body = "{}", headers = {}) => {
    const { json, result } = await service.send(
      "PUT",
      path.replace(/^(?!\/)/, "/items/a"),
      { ...PREVIEW, ...headers },
      body,
    );
    return "command" in json ? JSON.parse(JSON.stringify(json.command), withoutHmac) : result;
  };
  return { ...service, commandOf };
}

export default function inputs() {
  test("an approval does not cover an added query parameter", async (t) => {
    const { issuer, send } = await previewer(t, {});
    const identity = { tenant: "default", resource: "item/a", action: "save" };
    const approval = issuer.approval({
      ...identity,
      key: "refund-1",
      fingerprint: fingerprint({ ...identity, command: { amount: 5 } }),
    });
    const headers = {
      ...issuer.grant(5, { scopes: [{ s: "item/**", m: "x", apr: ["*"] }] }),
      ...approval,
      "idempotency-key": "refund-1",
    };
    const refund = async (query) => (await send("PUT", `/items/a${query}`, headers, '{"amount": 5}')).result;
    assert.equal(await refund("?amount=500"), "409 approval_mismatch");
    assert.equal(await refund(""), "204 created");
    assert.equal(await refund("?amount=500"), "422 fingerprint_conflict");
  });

  for (const [name, create] of [
    ["Express 5", EXPRESS.create],
    ["Express 4", express4],
  ]) {
    test(`${name} adds the parameters that \`command\` leaves out, and no others`, async (t) => {
      const command = (body, { query }) => (query.checked, { ...body, amount: Number(query.amount) });
      const { commandOf } = await previewer(t, { app: create(), route: { command, ignore: ["utm"] } });
      const body = { amount: 5 };
      assert.deepEqual(await commandOf("?amount=5.0&utm=x"), body);
      assert.deepEqual(await commandOf("?amount=5&other=5&other=a+b"), {
        body,
        query: { other: ["5", "a b"] },
      });
      assert.deepEqual(await commandOf("?amount=5&checked=6"), { body, query: { checked: ["6"] } });
      assert.deepEqual(await commandOf("?amount=5&token=t"), { body, query: { token: CONCEALED } });
      assert.equal(await commandOf("?amount=5&a=%FF"), "400 invalid_field");
    });
  }

  test("body members that `command` never reads change the fingerprint on Express", async (t) => {
    const command = ({ comment, to, note }) => (comment, { city: to.city, note });
    const { commandOf } = await previewer(t, { route: { command } });
    assert.deepEqual(await commandOf("", '{"to": {"city": "a"}, "comment": "b"}'), { city: "a" });
    const [one, two] = await Promise.all(
      [1, 2].map((n) => commandOf("", `{"to": {"city": "a", "zip": ${n}}}`)),
    );
    assert.deepEqual([one.body, two.body], [{ city: "a" }, { city: "a" }]);
    assert.notEqual(one.unread, two.unread);
  });

  test("a secret that hides its value cannot be the command", async (t) => {
    const command = ({ value }) => ({ value: { reveal: () => value, toJSON: () => "[redacted]" } });
    const { put } = await serve(t, { route: { command } });
    assert.match((await put(CREATE)).json.detail, /`value` hides its value/);
  });

  for (const framework of [FASTIFY, HONO]) {
    test(`${framework.name} rejects inputs that the route does not take`, async (t) => {
      const route = { query: ["force"], command: ({ value }) => ({ value }) };
      const { commandOf } = await previewer(t, { framework, route });
      assert.deepEqual(await commandOf("?force=1"), { body: {}, query: { force: ["1"] } });
      assert.equal(await commandOf("?amount=500"), "400 unknown_field");
      assert.equal(await commandOf("", '{"amount": 500}'), "400 unknown_field");
    });
  }

  for (const framework of FRAMEWORKS) {
    test(`${framework.name} tells null from absent, and rejects malformed bodies`, async (t) => {
      const { commandOf, result } = await previewer(t, { framework, route: { maxBodyBytes: 100 } });
      const key = newKey();
      assert.equal(await result(key, "{}"), "204 created");
      assert.equal(await result(key, '{"remark": null}'), "422 fingerprint_conflict");
      assert.equal(await commandOf("", ""), null);
      assert.equal(await commandOf("", "{"), "400 malformed_json");
      assert.equal(await commandOf("", '{"a": 1, "a": 2}'), "400 duplicate_field");
      assert.equal(await commandOf("", "9007199254740993"), "422 inexact_number");
      assert.equal(await commandOf("", "a=1", FORM), "415 unsupported_media_type");
      assert.equal(await commandOf("", " ".repeat(200_000)), "413 body_too_large");
      assert.equal(await commandOf("/items/a%2Fb"), "400 invalid_resource");
    });

    test(`${framework.name} takes forms, raw bodies, wildcards and other path parameters`, async (t) => {
      const setup = (routes) => {
        routes.put("/files/*id", { ...UNVERSIONED, rawBody: true }, () => ({}));
        routes.put("/parts/:id/:part", UNVERSIONED, () => ({}));
      };
      const { commandOf, send } = await previewer(t, { framework, route: { form: true }, setup });
      assert.deepEqual(await commandOf("", "a=m%C3%A1s+1%2B&b=1&b=2=3&c", FORM), {
        a: "más 1+",
        b: ["1", "2=3"],
        c: "",
      });
      assert.equal(await commandOf("", "a=%E9", FORM), "400 invalid_field");
      assert.equal(await commandOf("", "{}"), "415 unsupported_media_type");
      assert.deepEqual(await commandOf("/parts/a/b"), { body: {}, params: { part: "b" } });
      const { json } = await send("PUT", "/files/a/b", { ...PREVIEW, "content-type": "text/plain" }, "abc");
      assert.deepEqual(
        [json.resource, json.command],
        ["item/a/b", { media_type: "text/plain", sha256: digest("abc").slice(7) }],
      );
    });
  }

  test("a Fastify schema validates the request, and its parameters and headers are fingerprinted", async (t) => {
    const object = (properties) => ({ type: "object", properties });
    const app = FASTIFY.create().addSchema({
      $id: "mode",
      ...object({ "X-Mode": {}, "x-api-key": {}, "idempotency-key": {} }),
    });
    const schema = {
      headers: { $ref: "mode#" },
      querystring: object({ force: {} }),
      body: object({ n: { type: "integer", default: 1 } }),
    };
    const { commandOf } = await previewer(t, { framework: FASTIFY, app, route: { route: { schema } } });
    assert.deepEqual(await commandOf("?force=1", "{}", { "x-mode": "a", "x-api-key": "k" }), {
      body: { n: 1 },
      headers: { "x-mode": "a", "x-api-key": CONCEALED },
      query: { force: ["1"] },
    });
    assert.equal(await commandOf("", '{"n": "many"}'), "400 unhandled");
    assert.equal(await commandOf("", '{"__proto__": {}}'), "400 unhandled");
  });

  test("the results of Hono's validators are fingerprinted, and the handler can read the body again", async (t) => {
    const middleware = [
      validator("header", (headers) => ({ mode: headers["x-mode"] })),
      validator("cookie", ({ account }) => ({ account })),
      validator("query", ({ force }) => ({ force })),
      validator("json", (body) => body),
    ];
    const handler = async (_write, _command, c) => ({ body: await c.req.json() });
    const setup = (routes) => routes.put("/plain/:id", UNVERSIONED, handler);
    const { commandOf, send } = await previewer(t, { framework: HONO, route: { middleware }, setup });
    assert.deepEqual(
      await commandOf("?force=1", '{"n": 1}', { "x-mode": "a", cookie: "account=b; other=c" }),
      {
        body: { n: 1 },
        headers: { mode: "a" },
        cookies: { account: CONCEALED },
        query: { force: ["1"] },
      },
    );
    assert.deepEqual((await send("PUT", "/plain/a", {}, "[1]")).json, [1]);
  });

  for (const [framework, mount] of [
    [
      FASTIFY,
      (routes, app, add) => app.register(async (plugin) => add(routes.under(plugin)), { prefix: "/api/:id" }),
    ],
    [
      HONO,
      (routes, app, add, inner = new Hono()) => (
        add(routes.under("/api/:id", inner)),
        app.route("/api/:id", inner)
      ),
    ],
  ]) {
    test(`${framework.name} serves and publishes a route under a prefix`, async (t) => {
      const setup = (routes, app) =>
        mount(routes, app, (inner) => inner.put("/name", UNVERSIONED, () => ({})));
      const { send } = await serve(t, { framework, setup });
      assert.equal((await send("PUT", "/api/a/name", {}, "{}")).result, "204 created");
      assert.equal((await send("GET", "/.well-known/ringfence-guard")).json.routes[1].path, "/api/{id}/name");
    });
  }
}
