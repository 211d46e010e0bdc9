// A shop whose writes are checked against read positions. A product's stock changes independently.
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import express from "express";
import { Guard, RouteTable, encodeRejection, sendResponse } from "ringfence/guard";
import { EXPRESS } from "./frameworks.js";
import { outside } from "./notes.js";
import { postgres } from "./postgres.js";
import { Issuer, listen, newKey } from "./service.js";

const TABLES = `
  CREATE TABLE products (id text PRIMARY KEY, price int DEFAULT 100, stock int DEFAULT 5);
  CREATE TABLE labels (id serial PRIMARY KEY, product text REFERENCES products ON DELETE CASCADE);
  SELECT ringfence.protect('products', 'product/{id}', independent => '{stock}'),
    ringfence.protect('labels', 'product/{product}')`;
export const POSITION = "ringfence-read-position";
export const CHECKED = { resource: "product/all", action: "edit", protected: true };
const READER = { "ringfence-run": "any" };
const named = (slug) => ({ "Ringfence-Resource": `product/${slug}` });

/** Each adapter's ordinary handler for `work(request, body)`, its way to run `work()` before all routes, and a read by slug. */
const STYLES = {
  Express: {
    handler: (work) => async (req, res) => res.sendStatus(await work(req, req.body, req.params.id)),
    before: (app, work) => app.use(express.json(), (_req, _res, next) => work().then(() => next())),
    naming: (req, res) => res.set(named(req.params.id)).end(),
  },
  Fastify: {
    handler: (work) => async (request, reply) =>
      reply.code(await work(request, request.body, request.params.id)).send(),
    before: (app, work) => app.addHook("onRequest", work),
    // Fastify sends a second response if it takes that of an `async` handler for unsent.
    naming: async (request, reply) => void reply.headers(named(request.params.id)).send(),
  },
  Hono: {
    handler: (work) => async (c) =>
      c.body(null, await work(c, c.req.method === "PUT" && (await c.req.json()), c.req.param("id"))),
    before: (app, work) => app.use((_c, next) => work().then(next)),
    naming: (c) => c.body(null, 200, named(c.req.param("id"))),
  },
};

function withAdapter(framework, guard, options, { before, read, write }) {
  const [app, { handler, ...style }] = [framework.create(), STYLES[framework.name]];
  style.before(app, before);
  app.get("/products", handler(read));
  app.post("/products", handler(read));
  app.get("/products/:id", handler(read));
  app.get("/slugs/:id", style.naming);
  const routes = framework.guardRoutes(app, guard);
  routes.etag("/slugs/:id", null, { direct: true });
  routes.etag("/slugs/partial", "product/partial");
  routes.etag("/products/:id", "product/{id}", { direct: true });
  routes.put("/products", options, handler(write));
  routes.put("/products/:id", { ...options, resource: "product/{id}" }, handler(write));
  routes.put("/unchecked", { ...CHECKED, positions: false, versioned: false }, handler(write));
  return app;
}

export const NODE_HTTP = {
  name: "node:http",
  listen: (server) => once(server.listen(0, "127.0.0.1"), "listening").then(() => server),
};

function withoutAdapter(_framework, guard, options, { before, read, write }) {
  const table = new RouteTable(guard);
  const handler = async (_write, body, req) => ({ status: await write(req, body) });
  const endpoint = table.write("PUT", "/products", options, handler);

  return createServer(async (req, res) => {
    const { method, url, headers } = req;
    const id = /^\/products\/([^?]+)/.exec(url)?.[1];
    const slug = /^\/slugs\/([^?]+)/.exec(url)?.[1];
    const isNamed = slug !== undefined && slug !== "partial";
    const rejection = await table.readPosition(req, res, isNamed || (id && `product/${id}`));
    if (rejection) return sendResponse(res, encodeRejection(rejection));

    await before();
    if (slug) return res.writeHead(200, named(slug)).end();
    if (method !== "PUT") return res.writeHead(await read(req, undefined, id)).end();
    if (table.isPerson(headers, req)) return res.writeHead(await write(req, { sql: "SELECT" })).end();
    sendResponse(res, await endpoint({ url, headers, body: req, response: res }, req));
  });
}

const issuer = new Issuer();
let database;
let lastFence = 0;

/** Serves two new products, `a` and `b`. A write runs the statement in its body. Other options go to the guard. */
export async function serveProducts(t, { framework = EXPRESS, route, before, mount, ...options } = {}) {
  const pool = await (database ??= postgres.createDatabase(TABLES));
  // Only the guard uses this pool, so its connections show whether a request has cost a statement.
  const own = postgres.connect(pool.options);
  let checkouts = 0;
  own.on("acquire", () => checkouts++);
  const agent = (request) => (request.headers ?? request.req.header())["x-user"];
  const settings = { agent, unguarded: ["POST /products"], onError() {}, ...options };
  const guard = await Guard.connect({ pool: own, jwks: issuer.jwks, ...settings });
  t.after(() => guard.close());

  const [a, b] = [`a-${randomUUID()}`, `b-${randomUUID()}`];
  const sql = (query) => outside(() => pool.query(query));
  await sql(`INSERT INTO products VALUES ('${a}'), ('${b}')`);
  const row = async (id) => (await sql(`SELECT price, stock FROM products WHERE id = '${id}'`)).rows[0];

  const build = framework === NODE_HTTP ? withoutAdapter : withAdapter;
  const app = build(
    framework,
    guard,
    { ...CHECKED, previews: true, ...route },
    {
      before: async () => void (await before?.()),
      read: async (_request, _body, id) => {
        if (id === "secret") return 403;
        // The service hides a product without a price.
        return !id || (await row(id))?.price ? 200 : 404;
      },
      write: async (request, body) => (await guard.db(request, pool).query(body.sql), 200),
    },
  );
  const url = await listen(t, mount?.(app) ?? app, framework);

  async function send(method, path, given, body) {
    const headers = { "content-type": "application/json", ...given };
    const response = await fetch(url + path, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    const json = text.startsWith("{") ? JSON.parse(text) : {};
    const result = `${response.status} ${json.error ?? response.headers.get("ringfence-outcome") ?? "plain"}`;
    return { result, json, headers: response.headers, position: response.headers.get(POSITION) };
  }
  const get = (path, headers = READER) => send("GET", `/products${path}`, headers);
  const read = async (id) => (await get(id ? `/${id}` : "")).position;

  const lease = (scope) => ({
    "x-user": "bot",
    ...issuer.grant(++lastFence, { denials: true, scopes: [{ s: "product/**", m: "x", ...scope }] }),
    ...newKey(),
  });
  const write = (position, sql, headers, path = "/products") =>
    send("PUT", path, { ...lease(), ...(position && { [POSITION]: position }), ...headers }, { sql });
  return { a, b, checkouts: () => checkouts, get, issuer, lease, own, read, row, send, sql, write };
}
