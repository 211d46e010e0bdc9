// Each adapter routes a lookup to the guard that would get the write.
import assert from "node:assert/strict";
import { test } from "node:test";
import express5 from "express";
import express4 from "express4";
import Fastify from "fastify";
import { Hono } from "hono";
import { Guard } from "ringfence/guard";
import { EXPRESS, FASTIFY, HONO } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { Issuer, ROUTE, newKey, serve } from "../support/service.js";

const add = (routes, path, options) =>
  routes.put(path, { ...ROUTE, versioned: false, ...options }, () => ({}));
const puts = (...paths) => paths.map((path) => `PUT ${path}`);
const start = (t, options) => serve(t, { route: { versioned: false }, handler: () => ({}), ...options });

/** Writes to a path and looks the write up. Returns the guard's ID. */
async function assertFound({ lookUp, send }, path, { fenced = true, headers } = {}) {
  const key = newKey();
  const keys = Object.values(key);
  // A process can get a lookup before its first write.
  assert.deepEqual((await lookUp(path, { keys }, headers)).json, { fenced, records: {} }, path);
  const written = await send("PUT", path, { ...key, ...headers }, "{}");
  assert.equal(written.result, "204 created", written.text);
  const id = written.headers["ringfence-guard"];
  const found = await lookUp(path, { keys }, headers);
  assert.deepEqual([found.headers["ringfence-guard"], found.json.records[keys[0]].state], [id, "succeeded"]);
  return id;
}

async function assertUnguarded({ lookUp, send }, path, method = "PUT") {
  assert.notEqual((await lookUp(path, { method })).json?.fenced, true, path);
  assert.equal((await send(method, path, {}, "{}")).text, "plain", path);
}

async function secondGuard(t, pool = postgres.pool, unguarded) {
  const issuer = new Issuer();
  await pool.query("DELETE FROM ringfence.lives");
  const guard = await Guard.connect({ pool, jwks: issuer.jwks, unguarded });
  t.after(() => guard.close());
  return { guard, issuer };
}

const plain = (_req, res) => void res.send("plain");
const authenticate = (req, res, next) => (req.headers.authorization ? next() : void res.status(401).send());

const onExpress = (name, express) => ({
  framework: { ...EXPRESS, name, create: express },
  plain,
  protect: (app) => app.use(authenticate),
  mount(app, prefix, fill, inner = express.Router()) {
    fill(inner, (routes) => routes.under(prefix, inner));
    app.use(prefix, inner);
  },
});

const ADAPTERS = [
  onExpress("Express 5", express5),
  onExpress("Express 4", express4),
  {
    framework: FASTIFY,
    plain,
    protect: (app) => app.addHook("onRequest", authenticate),
    mount: (app, prefix, fill) =>
      app.register(async (inner) => void fill(inner, (routes) => routes.under(inner)), { prefix }),
  },
  {
    framework: HONO,
    plain: (c) => c.text("plain"),
    protect: (app) => app.use((c, next) => (c.req.header("authorization") ? next() : c.body(null, 401))),
    mount(app, prefix, fill, inner = new Hono().onError(assert.fail)) {
      fill(inner, (routes) => routes.under(prefix, inner));
      app.route(prefix, inner);
    },
  },
];

function everyAdapter({ framework, plain, protect, mount }) {
  const { name } = framework;

  test(`${name} answers with and without a GET route, and leaves reads as they are`, async (t) => {
    const read = t.mock.fn(plain);
    const app = framework.create();
    app.get("/items/:id", read);
    const setup = (routes) => {
      mount(app, "/t/:account", (inner) => inner.get("/orders/:id", read));
      mount(app, "/t/:account", (_, under) => {
        add(under(routes), "/orders/:id");
        add(under(routes), "/", { resource: "item/all" });
      });
      add(routes, name === "Express 4" ? "/files/a/:id" : "/files/*id");
    };
    const service = await start(t, { framework, app, setup });
    for (const path of ["/items/7", "/t/a%20n/orders/7", "/t/ann", "/files/a/b"])
      await assertFound(service, path);
    assert.equal((await service.lookUp("/items/7", { keys: 1 })).result, "400 invalid_precondition");
    assert.equal(read.mock.callCount(), 0);
    assert.equal((await service.send("GET", "/items/7")).text, "plain");
    assert.match((await service.send("GET", "/files/a/b")).result, /^404/);
  });

  test(`${name} neither fences nor runs an unguarded route`, async (t) => {
    const write = t.mock.fn(plain);
    const app = framework.create();
    app.put("/items/import", write).delete("/items/:id", write).put("/logs/:id", write);
    mount(app, "/items", (inner) => inner.put("/export", write));
    app.all("/items/any", plain);
    const paths = ["/items/import", "/items/export", "/items/any", "/logs/7"];
    const service = await start(t, { framework, app, unguarded: [...puts(...paths), "DELETE /items/7"] });
    for (const path of paths) await assertUnguarded(service, path);
    await assertUnguarded(service, "/items/7", "DELETE");
    assert.equal(write.mock.callCount(), 4);
    await assertFound(service, "/items/7");
  });

  test(`${name} lets the route's own guard answer`, async (t) => {
    // A write for the outer application passes the middleware of the inner one first.
    const passing = name === "Express 4" ? puts("/items/7") : [];
    const { guard, issuer } = await secondGuard(t, await postgres.createDatabase("SELECT"), passing);
    const app = framework.create();
    mount(
      app,
      "/items",
      (inner) => add(framework.guardRoutes(inner, guard), "/special", { resource: "item/special" }),
      framework.name.startsWith("Express") ? framework.create() : undefined,
    );
    const service = await start(t, { framework, app, issuer });
    assert.notEqual(await assertFound(service, "/items/special"), await assertFound(service, "/items/7"));
  });

  test(`${name} runs the application's middleware, but not the route's`, async (t) => {
    const own = t.mock.fn((...call) => call.at(-1)());
    const setup = (routes, app) => {
      app.get("/orders/:id", plain);
      protect(app);
      add(
        routes,
        "/orders/:id",
        framework === FASTIFY ? { route: { preHandler: own } } : { middleware: [own] },
      );
    };
    const service = await start(t, { framework, setup });
    assert.equal((await service.lookUp("/orders/7")).result, "401 null");
    await assertFound(service, "/orders/7", { headers: { authorization: "test" } });
    assert.equal(own.mock.callCount(), 1);
  });
}

function onlyExpress(name, express) {
  test(`${name} follows applications, functions and rewrites, and skips \`app.param\``, async (t) => {
    const app = express();
    app.use((req, _res, next) => ((req.url = req.url.replace("/old/", "/items/")), next()));
    app.all(/.*/, (_req, _res, next) => next());
    app.param("id", (_req, res, next, id) => (id === "deleted" ? res.sendStatus(404) : next()));
    app.get(/.*/, plain);
    const setup = (routes) => {
      const [child, router] = [express(), express.Router()];
      for (const inner of [child, router]) add(routes.under("", inner), "/:id");
      app.use("/child", child).use("/called", (...call) => router(...call));
    };
    // Middleware could serve these paths, which are not those of the declarations.
    const paths = ["/old/7", "/child/7", "/called/7"];
    const service = await start(t, { app, setup, unguarded: puts(...paths) });
    for (const path of paths) await assertFound(service, path);
    assert.equal((await service.lookUp("/items/deleted")).result, "200 lookup");
  });

  test(`${name} does not fence behind an application that it cannot see into`, async (t) => {
    const service = await start(t, {
      app: express().use(express().put("/items/import", plain)),
      unguarded: puts("/items/import"),
    });
    await assertUnguarded(service, "/items/import");
    await assertFound(service, "/items/7", { fenced: false });
  });

  test(`${name} considers the routes of an application that it was not given`, async (t) => {
    const listen = (inner) => EXPRESS.listen(express().put("/api/items/import", plain).use("/api", inner));
    const framework = { ...EXPRESS, create: express, listen };
    await assertUnguarded(await start(t, { framework }), "/api/items/import");
    await assertFound(await start(t, { framework }), "/api/items/7");
  });
}

export default function lookupRoutes() {
  ADAPTERS.forEach(everyAdapter);
  onlyExpress("Express 5", express5);
  onlyExpress("Express 4", express4);

  test("Fastify follows the router's options, and ignores the schema of a GET route", async (t) => {
    const app = Fastify({ routerOptions: { caseSensitive: false, ignoreTrailingSlash: true } });
    app.get("/items/:id", { schema: { querystring: { type: "object", required: ["page"] } } }, plain);
    await assertFound(await start(t, { framework: FASTIFY, app }), "/ITEMS/A/");
  });

  test("Fastify answers if only a plugin has the guard", async (t) => {
    const { guard, issuer } = await secondGuard(t);
    const app = Fastify().register(async (plugin) => add(FASTIFY.guardRoutes(plugin, guard), "/:id"), {
      prefix: "/api",
    });
    const framework = { ...FASTIFY, listen: () => FASTIFY.listen(app) };
    await assertFound(await start(t, { framework, issuer }), "/api/7");
  });

  test("Fastify does not fence a route that has the parameters of a guarded one", async (t) => {
    for (const [pattern, path, options] of [
      ["/items/:id(^\\d+)", "/items/7", {}],
      ["/items/:id.json", "/items/7.json", {}],
      ["/items/:id/", "/items/7/", {}],
      ["/items/:id", "/items/7", { constraints: { host: /^127/ } }],
    ]) {
      const app = Fastify().put(pattern, options, plain);
      await assertUnguarded(await start(t, { framework: FASTIFY, app, unguarded: puts(path) }), path);
    }
  });

  test("a write does not name a guard that its lookup cannot reach", async (t) => {
    for (const options of [
      { framework: FASTIFY, route: { versioned: false, route: { constraints: { host: /^127/ } } } },
      { framework: { ...HONO, listen: (inner) => HONO.listen(new Hono().route("/", inner)) } },
    ]) {
      const { lookUp, put } = await start(t, options);
      const { result, headers } = await put();
      assert.deepEqual([result, headers["ringfence-guard"]], ["204 created", undefined]);
      assert.match((await lookUp("/items/7")).result, /^404/);
    }
  });

  test("Hono answers under a base path, and fences only if no earlier handler has the method", async (t) => {
    const app = new Hono().basePath("/api").put("/items/8", (_c, next) => next());
    const service = await start(t, { framework: HONO, app, unguarded: puts("/api/items/8") });
    await assertFound(service, "/api/items/7");
    await assertFound(service, "/api/items/8", { fenced: false });
  });
}
