import assert from "node:assert/strict";
import { test } from "node:test";
import express from "express";
import express4 from "express4";
import { CREATE, PREVIEW, ROUTE, newKey, serve } from "../support/service.js";

const APPS = {
  "Express 5 after express.json()": () => express().use(express.json()),
  "Express 4 after express.json()": () => express4().use(express4.json()),
};

export default function routes() {
  for (const [name, create] of Object.entries(APPS)) {
    test(`the body is the command on ${name}`, async (t) => {
      const { result, routes, send } = await serve(t, { app: create() });
      const headers = { ...CREATE, ...newKey() };
      assert.equal(await result(headers), "200 created");
      assert.equal(await result(headers, '{ "value":"\\u0061" }'), "200 replayed");
      assert.equal(await result(headers, '{"value": "b"}'), "422 fingerprint_conflict");
      routes.delete("/items/:id", { ...ROUTE, versioned: false }, (_, command) => ({ body: { command } }));
      assert.deepEqual((await send("DELETE", "/items/a")).json, { command: null });
    });
  }

  test("malformed requests never reach the handler", async (t) => {
    const route = { maxBodyBytes: 50_000, strictKeys: true, previews: false };
    const { result, send } = await serve(t, { route, handler: assert.fail });
    for (const [body, expected] of [
      ["{", "400 malformed_json"],
      [Buffer.from([0x22, 0xff, 0x22]), "400 malformed_json"],
      ["[".repeat(20_000) + "]".repeat(20_000), "400 malformed_json"],
      ['{"a": {"b": "}"}, "\\u0061" : 2}', "400 duplicate_field"],
      ["9007199254740993", "422 inexact_number"],
      [" ".repeat(50_001), "413 body_too_large"],
    ]) {
      assert.equal(await result(CREATE, body), expected);
    }
    for (const [headers, expected] of [
      [{ "content-type": "text/plain" }, "415 unsupported_media_type"],
      [{ "idempotency-key": "a, b" }, "400 idempotency_key_invalid"],
      [{ "idempotency-key": "deploy" }, "400 idempotency_key_invalid"],
      [{ "if-match": "1" }, "400 invalid_precondition"],
      [{ "if-match": "*" }, "428 precondition_required"],
      [PREVIEW, "400 invalid_precondition"],
    ]) {
      assert.equal(await result({ ...CREATE, ...headers }), expected);
    }
    for (const id of ["a%2Fb", "a%20b", "a%0A", "**"]) {
      assert.equal((await send("PUT", `/items/${id}`, CREATE)).result, "400 invalid_resource");
    }
  });

  test("a validator must return the command", async (t) => {
    const { put } = await serve(t, { route: { command: () => {} } });
    assert.match((await put(CREATE)).json.detail, /returned nothing/);
  });

  test("a handler can respond through `req.res` and return an empty result", async (t) => {
    const handler = (_write, _command, req) => (req.res.status(409).json({ error: "taken" }), {});
    assert.equal(await (await serve(t, { handler })).result(CREATE), "409 taken");
  });

  test("middleware also protects replays", async (t) => {
    const login = (req, res, next) => (req.get("user") ? next() : res.status(401).json({ error: "login" }));
    const { put, result } = await serve(t, { route: { middleware: [login] } });
    const headers = { ...CREATE, "idempotency-key": "deploy" };
    assert.equal((await put({ ...headers, user: "ana" })).headers["ringfence-key-warning"], "name");
    assert.equal(await result(headers), "401 login");
  });

  test("a business key reuses the first response", async (t) => {
    const route = { versioned: false, alone: true, businessKey: (command) => command.value };
    const { result } = await serve(t, { route, handler: () => ({ status: 201 }) });
    assert.equal(await result(), "201 created");
    assert.equal(await result(), "201 reused");
    assert.equal(await result({}, '{"value": "\\u0000"}'), "400 invalid_field");
    assert.equal(await result(CREATE), "400 invalid_precondition");
  });

  test("a mounted file route escapes names, digests bodies and is published", async (t) => {
    const { app, routes, send } = await serve(t);
    const router = express.Router();
    const options = { ...ROUTE, escape: true, rawBody: true, commandHeaders: ["X-Mode"], retryForMs: 1000 };
    routes.under("/api", router).put("/files/*id", options, (write) => write.checkVersion(undefined));
    app.use("/api", router);

    const sent = { ...PREVIEW, "content-type": "text/plain", "x-mode": "644" };
    const { json, headers } = await send("PUT", "/api/files/docs/a%20b", sent, "abc");
    const sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert.equal(json.resource, "item/docs/a~20b");
    assert.deepEqual(json.command, {
      body: { media_type: "text/plain", sha256 },
      headers: { "x-mode": "644" },
    });
    assert.equal(headers["ringfence-retry"], "same-key; for_ms=1000");

    const { method, path, ...declaration } = (await send("GET", "/.well-known/ringfence-guard")).json
      .routes[1];
    assert.deepEqual([method, path, declaration.command_headers], ["PUT", "/api/files/{*id}", ["x-mode"]]);
    assert.deepEqual(routes.openapi().paths[path].put["x-ringfence"], declaration);
  });
}
