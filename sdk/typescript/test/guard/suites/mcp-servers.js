// Servers and clients of the MCP SDK.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";
import { NodeStreamableHTTPServerTransport, toNodeHandler } from "@modelcontextprotocol/node";
import { McpServer, createMcpHandler } from "@modelcontextprotocol/server";
import { mcp } from "ringfence/json-rpc";
import { z } from "zod";
import { until } from "../../support/wait.js";
import { READER, openNotes } from "../support/endpoints.js";
import { EXPRESS, FASTIFY, FRAMEWORKS, HONO } from "../support/frameworks.js";
import { APPEND } from "../support/notes.js";
import { listen } from "../support/service.js";

const TOOLS = {
  peek: { read: true },
  append: { action: "edit", atomic: true, positions: false, versioned: false },
};
const MODERN = { versionNegotiation: { mode: { pin: "2026-07-28" } } };

/** Each framework's handler for the stateless server `serverOf(request)`. */
const HANDLERS = {
  Express: (serverOf) => (req, res) => toNodeHandler(createMcpHandler(() => serverOf(req)))(req, res),
  Fastify: (serverOf) => (request, reply) =>
    void toNodeHandler(createMcpHandler(() => serverOf(request)))(
      request.raw,
      reply.hijack().raw,
      request.body,
    ),
  Hono: (serverOf) => (c) => createMcpHandler(() => serverOf(c)).fetch(c.req.raw),
};

/** One session, whose tools get their request through the SDK's `authInfo`. */
function statefulHandler(serverOf) {
  const transport = new NodeStreamableHTTPServerTransport({ sessionIdGenerator: randomUUID });
  const connected = serverOf().connect(transport);
  return (req, res) =>
    connected.then(() => transport.handleRequest(Object.assign(req, { auth: { extra: { req } } }), res));
}

/** Both tools append to the note. `before(request, context)` precedes that. */
async function serveTools(
  t,
  { framework = EXPRESS, handlerOf = HANDLERS[framework.name], client: options, before } = {},
) {
  const notes = await openNotes(t);
  const { guard, id, pool } = notes;
  const ended = Promise.withResolvers();
  function serverOf(given) {
    const server = new McpServer({ name: "notes", version: "1" });
    for (const name of ["peek", "append", "drop"]) {
      server.registerTool(
        name,
        { inputSchema: z.object({ reply: z.string() }) },
        async ({ reply }, context) => {
          const request = given ?? context.http.authInfo.extra.req;
          await before?.(request, context);
          await guard.db(request, pool).query(APPEND, [id]).finally(ended.resolve);
          return { content: [{ type: "text", text: reply }], isError: reply === "error" };
        },
      );
    }
    return server;
  }
  const app = framework.create();
  framework.guardRoutes(app, guard).endpoint("/mcp", { prefix: "note", ...mcp(TOOLS) }, handlerOf(serverOf));
  const url = new URL(`${await listen(t, app, framework)}/mcp`);

  let added = {};
  let outcome;
  async function send(input, init) {
    const headers = { ...Object.fromEntries(new Headers(init.headers)), ...READER, ...added.headers };
    const response = await fetch(input, { ...init, ...added, headers });
    if (init.method === "POST")
      outcome = `${response.status} ${response.headers.get("ringfence-outcome") ?? "plain"}`;
    return response;
  }
  const client = new Client({ name: "agent", version: "1" }, options);
  await client.connect(new StreamableHTTPClientTransport(url, { fetch: send }));
  t.after(() => client.close());

  /** Returns the HTTP outcome, the result that the client has seen, and the note. */
  async function call(name, reply, headers, init) {
    added = { headers, ...init };
    const result = await client.callTool({ name, arguments: { reply } }).catch(() => ({ isError: true }));
    added = {};
    return `${outcome}, ${result.isError ? "error" : result.content[0].text}: ${await notes.text()}`;
  }
  return { ...notes, call, client, ended: ended.promise };
}

export default function mcpServers() {
  const servers = {
    "a stateless server": {},
    "a server with sessions": { handlerOf: statefulHandler },
    "revision 2026-07-28": { client: MODERN },
    Fastify: { framework: FASTIFY },
    Hono: { framework: HONO },
  };
  for (const [name, options] of Object.entries(servers)) {
    test(`${name}: a tool writes once, also for a retry with another ID`, async (t) => {
      const { call, client, lease } = await serveTools(t, options);
      assert.equal((await client.listTools()).tools.length, 3);
      assert.equal(await call("peek", "ok"), "200 plain, error: a");
      assert.equal(await call("drop", "ok", lease()), "403 plain, error: a");
      assert.equal(await call("append", "ok"), "428 plain, error: a");

      const headers = lease();
      assert.equal(await call("append", "error", headers), "422 plain, error: a");
      assert.equal(await call("append", "ok", headers), "200 created, ok: a!");
      assert.equal(await call("append", "ok", headers), "200 replayed, ok: a!");
    });
  }

  test("a result with a credential in its text is not stored", async (t) => {
    const { call, lease } = await serveTools(t);
    const [headers, reply] = [lease(), '{"token":"t"}'];
    assert.equal(await call("append", reply, headers), `200 created, ${reply}: a!`);
    assert.equal(await call("append", reply, headers), "422 plain, error: a!");
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: after its caller has left, a write finishes and a read stays one`, async (t) => {
      let abort;
      const before = async (request) => {
        const closed = once((request.env?.incoming ?? request).socket, "close");
        abort.abort();
        await closed;
        // The server now ends its response, if it has learnt of the disconnection.
        await service.text();
      };
      const service = await serveTools(t, { framework, before });
      const { call, ended, lease, text } = service;

      abort = new AbortController();
      void call("peek", "ok", {}, { signal: abort.signal });
      await ended;
      assert.equal(await text(), "a");

      const headers = lease();
      abort = new AbortController();
      await call("append", "ok", headers, { signal: abort.signal });
      assert.equal(await call("append", "ok", headers), "200 replayed, ok: a!");
    });
  }

  test("a write that waits for its caller fails, and frees its key", async (t) => {
    const before = t.mock.fn(
      () => undefined,
      async (_request, context) => {
        void context.mcpReq.send({ method: "ping" }, { signal: t.signal }).catch(() => undefined);
        // Only the guard's deadline can end this call. It starts when the server sends the ping.
        const deadline = await until("the deadline has started", () =>
          timers.mock.calls.find(({ stack }) => stack.stack.includes("withDeadline")),
        );
        deadline.arguments[0]();
        await new Promise(() => {});
      },
      { times: 1 },
    );
    const timers = t.mock.method(globalThis, "setTimeout");
    const service = await serveTools(t, { handlerOf: statefulHandler, before });
    const headers = service.lease();
    assert.equal(await service.call("append", "ok", headers), "500 plain, error: a");
    assert.match(service.errors[0].cause.message, /cannot wait for the agent's input/);
    assert.equal(await service.call("append", "ok", headers), "200 created, ok: a!");
  });
}
