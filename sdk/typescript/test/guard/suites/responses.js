// Each framework's own ways to respond. Nothing is sent before the commit, and an error status rolls back.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { finished, pipeline } from "node:stream/promises";
import { test } from "node:test";
import { streamText } from "hono/streaming";
import { EXPRESS, FASTIFY, FRAMEWORKS, HONO } from "../support/frameworks.js";
import { CREATE, newKey, save, serve } from "../support/service.js";

const NO = { error: "no" };
const DONE = { done: true };
const TEXT = JSON.stringify(DONE);
const LOCATION = { location: "/a" };
const chunks = () => Readable.from([TEXT.slice(0, 3), Buffer.from(TEXT.slice(3))]);
const fail = () => Promise.reject(new Error("bug"));

/** Each idiom gets the framework's arguments, and a status and body to respond with. */
const IDIOMS = [
  [EXPRESS, "res.json", ({ res }, status, body) => res.status(status).set(LOCATION).json(body)],
  [EXPRESS, "res.status", ({ res }, status, body) => (res.status(status).set(LOCATION), { body })],
  [
    EXPRESS,
    "res.end",
    ({ res }, status, body) =>
      void res
        .writeHead(status, { ...LOCATION, "content-type": "application/json" })
        .end(JSON.stringify(body)),
  ],
  [FASTIFY, "reply.send", (_, reply, status, body) => reply.code(status).headers(LOCATION).send(body)],
  [FASTIFY, "reply.code", (_, reply, status, body) => (reply.code(status).headers(LOCATION), { body })],
  [HONO, "c.json", (c, status, body) => c.json(body, status, LOCATION)],
  [HONO, "c.status", (c, status, body) => (c.status(status), c.header("location", "/a"), { body })],
  [HONO, "c.res", (c, status, body) => void (c.res = c.json(body, status, LOCATION))],
  ...FRAMEWORKS.map((framework) => [
    framework,
    "a Response",
    (...args) => Response.json(args.at(-1), { status: args.at(-2), headers: LOCATION }),
  ]),
];

function afterSave(step) {
  return async (write, command, ...context) => (await save(write, command), step(write, ...context));
}

export default function responses() {
  for (const [framework, name, respond] of IDIOMS) {
    test(`${framework.name}: ${name} is sent only with the outcome of the write`, async (t) => {
      let step;
      const { put, row } = await serve(t, { framework, handler: afterSave((...args) => step(...args)) });
      const headers = { ...CREATE, ...newKey() };
      const outcome = async () => {
        const response = await put(headers);
        return [response.result, response.headers.location, (await row())?.version];
      };

      step = (_, ...context) => respond(...context, 409, NO);
      assert.deepEqual(await outcome(), ["409 no", "/a", undefined]);
      step = (_, ...context) => (respond(...context, 201, DONE), fail());
      assert.deepEqual(await outcome(), ["500 unhandled", undefined, undefined]);
      step = async (write, ...context) => {
        await write.db.query("UPDATE items SET parent = 'missing' WHERE 'item/' || id = $1", [
          write.resource,
        ]);
        return respond(...context, 201, DONE);
      };
      assert.deepEqual(await outcome(), ["500 internal", undefined, undefined]);
      step = (_, ...context) => respond(...context, 201, DONE);
      assert.deepEqual(await outcome(), ["201 created", "/a", "1"]);
      assert.deepEqual(await outcome(), ["201 replayed", "/a", "1"]);
      assert.deepEqual((await put(headers)).json, DONE);
    });
  }

  for (const [framework, name, step] of [
    [EXPRESS, "a Node stream", () => ({ body: chunks() })],
    [EXPRESS, "a web stream", () => ({ body: new Blob([TEXT]).stream() })],
    [EXPRESS, "an ArrayBuffer", () => ({ body: new TextEncoder().encode(TEXT).buffer })],
    [FASTIFY, "a stream", (_write, _request, reply) => reply.send(chunks())],
    [FASTIFY, "a string", (_write, _request, reply) => reply.send(TEXT)],
    [HONO, "a stream", (_, c) => streamText(c, (stream) => stream.write(TEXT))],
  ]) {
    test(`${framework.name}: ${name} is buffered and replayed`, async (t) => {
      const { put } = await serve(t, { framework, handler: afterSave(step) });
      const headers = { ...CREATE, ...newKey() };
      for (const expected of ["200 created", "200 replayed"]) {
        const { result, text } = await put(headers);
        assert.deepEqual([result, text], [expected, TEXT]);
      }
    });
  }

  for (const [framework, name, step, message] of [
    [EXPRESS, "a piped stream", (_, { res }) => pipeline(chunks(), res), /return it as `body`/],
    [EXPRESS, "an unfinished response", (_, { res }) => (res.write("a"), {}), /did not end/],
    [EXPRESS, "a failing stream", () => ({ body: new ReadableStream({ pull: fail }) }), /bug/],
    [
      EXPRESS,
      "an endless stream",
      () => ({ body: new ReadableStream({ pull: (queue) => queue.enqueue(Buffer.alloc(2 ** 20)) }) }),
      /exceeds/,
    ],
    [FASTIFY, "a hijacked reply", (_write, _request, reply) => reply.hijack(), /cannot hijack/],
    [FASTIFY, "a sent error", (_write, _request, reply) => reply.send(new Error("bug")), /bug/],
  ]) {
    test(`${framework.name}: ${name} rolls back`, async (t) => {
      const { put, row } = await serve(t, { framework, handler: afterSave(step) });
      assert.match((await put(CREATE)).json.detail, message);
      assert.equal(await row(), undefined);
    });
  }

  for (const [framework, name, respond] of IDIOMS.filter(([, name]) => /res.json|reply.send/.test(name))) {
    test(`${framework.name}: a second ${name} does not turn an error into a write`, async (t) => {
      const step = (_, ...context) => (respond(...context, 409, NO), respond(...context, 200, DONE));
      const { result, row } = await serve(t, { framework, handler: afterSave(step) });
      assert.deepEqual([await result(CREATE), await row()], ["409 no", undefined]);
    });
  }

  test("Express: a handler that waits for its own response is rolled back", async (t) => {
    const step = (_, { res }) => {
      t.mock.timers.enable({ apis: ["setTimeout"] });
      res.json(DONE);
      t.mock.timers.tick(5000);
      t.mock.timers.reset();
      return finished(res);
    };
    const { put, row } = await serve(t, { handler: afterSave(step) });
    assert.match((await put(CREATE)).json.detail, /responded but not returned/);
    assert.equal(await row(), undefined);
  });

  test("the test clients of Fastify and Hono work", async (t) => {
    const [fastify, hono] = await Promise.all([FASTIFY, HONO].map((framework) => serve(t, { framework })));
    const request = ({ issuer }) => ({
      method: "PUT",
      body: "{}",
      headers: { ...issuer.grant(5), ...CREATE, ...newKey(), "content-type": "application/json" },
    });
    assert.equal(
      (await fastify.app.inject({ url: `/items/${fastify.id}`, ...request(fastify) })).headers.etag,
      '"1"',
    );
    assert.equal((await hono.app.request(`/items/${hono.id}`, request(hono))).headers.get("etag"), '"1"');
  });

  for (const [framework, setCookie, route] of [
    [
      EXPRESS,
      (value, { res }) => res.append("set-cookie", value),
      (set) => ({ middleware: [(req, _res, next) => (set(req), next())] }),
    ],
    [
      FASTIFY,
      (value, _, reply) => reply.header("set-cookie", value),
      (set) => ({ route: { onRequest: async (...args) => void set(...args) } }),
    ],
    [
      HONO,
      (value, c) => c.header("set-cookie", value, { append: true }),
      (set) => ({ middleware: [(c, next) => (set(c), next())] }),
    ],
  ]) {
    test(`${framework.name}: the cookies of middleware are always sent, and a handler's only with its write`, async (t) => {
      let result = fail;
      const handler = afterSave((_, ...context) => (setCookie("b=1", ...context), result()));
      const { put } = await serve(t, {
        framework,
        handler,
        route: route((...args) => setCookie("a=1", ...args)),
      });
      const headers = { ...CREATE, ...newKey() };
      assert.deepEqual((await put(headers)).cookies, ["a=1"]);
      result = () => ({ cookies: ["c=1"] });
      assert.deepEqual((await put(headers)).cookies, ["a=1", "b=1", "c=1"]);
      assert.deepEqual((await put(headers)).cookies, ["a=1"]);
    });
  }

  test("Fastify: the response schema filters the body", async (t) => {
    const schema = { response: { 201: { type: "object", properties: { done: { type: "boolean" } } } } };
    const handler = afterSave(() => ({ status: 201, body: { ...DONE, password: "a" } }));
    const { put } = await serve(t, { framework: FASTIFY, handler, route: { route: { schema } } });
    assert.deepEqual((await put(CREATE)).json, DONE);
  });
}
