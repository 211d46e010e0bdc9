// Agents' writes to the routes that are not guarded.
import assert from "node:assert/strict";
import { test } from "node:test";
import express from "express";
import express4 from "express4";
import { Guard } from "ringfence/guard";
import { EXPRESS, FRAMEWORKS } from "../support/frameworks.js";
import { EDIT } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { Issuer, PREVIEW, ROUTE, listen, newKey, serve as serveItems } from "../support/service.js";

const BOT = { "x-user": "bot" };

function authenticate(request) {
  const name = request.headers ? request.headers["x-user"] : request.req.header("x-user");
  if (name) request.user = { name };
}

/** `shared` authenticates all later routes, `route` adds one with its own middleware, and `mount` a catch-all. */
const STYLES = {
  Express: {
    shared: (app) => app.use((req, _res, next) => (authenticate(req), next())),
    route: (app, path, before, work) =>
      app.post(
        path,
        (req, _res, next) => (before(req), next()),
        (req, res) => res.json(work(req)),
      ),
    mount: (app, work) => app.use("/mounted", (req, res) => res.json(work(req))),
  },
  Fastify: {
    shared: (app) =>
      app.addHook(
        "onRequest",
        async (request) => /^\/(notes|mounted)/.test(request.url) && authenticate(request),
      ),
    route: (app, path, before, work) =>
      app.post(path, { preHandler: async (request) => before(request) }, work),
    mount: (app, work) => app.register(async (plugin) => plugin.all("/*", work), { prefix: "/mounted" }),
  },
  Hono: {
    shared: (app) => app.use((c, next) => (authenticate(c), next())),
    route: (app, path, before, work) =>
      app.post(
        path,
        (c, next) => (before(c), next()),
        (c) => c.json(work(c)),
      ),
    mount: (app, work) => app.use("/mounted/*", async (c) => c.json(work(c))),
  },
};

async function connect(t, unguarded, agent = ({ user }) => (user?.name === "bot" ? user.name : undefined)) {
  const guard = await Guard.connect({ pool: postgres.pool, jwks: new Issuer().jwks, agent, unguarded });
  t.after(() => guard.close());
  return guard;
}

/** Returns a function that sends a request, and returns "ran" if a handler did, and otherwise the status. */
async function serve(t, framework, unguarded, agent) {
  const guard = await connect(t, unguarded, agent);
  const { shared, route, mount } = STYLES[framework.name];
  let hasRun;
  const work = () => ({ hasRun: (hasRun = true) });

  const app = framework.create();
  for (const path of ["/early", "/notes/archive"]) route(app, path, authenticate, work);
  const routes = framework.guardRoutes(app, guard);
  for (const path of ["/login", "/hooks/:name", "/hooks/:name/delete"]) route(app, path, authenticate, work);
  route(
    app,
    "/inside",
    () => {},
    (request) => (authenticate(request), guard.db(request, postgres.pool), work()),
  );
  shared(app);
  mount(app, work);
  routes.post("/notes/:id", EDIT, work);

  const url = await listen(t, app, framework);
  return async (path, headers, method = "POST") => {
    hasRun = false;
    const { status } = await fetch(url + path, { method, headers });
    return hasRun ? "ran" : status;
  };
}

const LOGIN = { authorization: "bot" };
const REQUIRE_LOGIN = {
  Express: (app) => app.use((req, res, next) => (req.headers.authorization ? next() : res.sendStatus(401))),
  Fastify: (app) =>
    app.addHook("onRequest", (req, reply, done) =>
      req.headers.authorization ? done() : reply.code(401).send(),
    ),
  Hono: (app) => app.use((c, next) => (c.req.header("authorization") ? next() : c.body(null, 401))),
};

/** Serves undeclared routes behind a login. `/items/import` hides the guarded `/items/:id`. */
async function serveRefusing(t, framework, options) {
  const app = framework.create();
  const work = t.mock.fn((c, res) => (framework.name === "Hono" ? c.text("ran") : void res.send("ran")));
  REQUIRE_LOGIN[framework.name](app);
  app.get("/archive/:id", work);
  for (const path of ["/archive/:id", "/items/import", "/login"]) app.put(path, work);

  const service = await serveItems(t, { framework, app, unguarded: ["PUT /login"], ...options });
  const isFenced = async (path, lookup) => (await service.lookUp(path, lookup, LOGIN)).json?.fenced === true;
  return { ...service, isFenced, work };
}

function refusedLookups(framework) {
  const title = framework.title ?? framework.name;

  test(`${title}: a refused route answers lookups behind the login`, async (t) => {
    const { isFenced, lookUp, send, work } = await serveRefusing(t, framework);
    for (const path of ["/archive/7", "/items/import"]) {
      assert.equal((await send("PUT", path, LOGIN, "{}")).result, "403 forbidden");
      assert.deepEqual((await lookUp(path, { keys: ["a"] }, LOGIN)).json, { fenced: true, records: {} });
      assert.equal((await lookUp(path)).result, "401 null");
    }
    assert.equal(work.mock.callCount(), 0);

    // Fastify leaves an unknown path to the application, also for a write.
    assert.equal(await isFenced("/missing"), framework.name !== "Fastify");
  });

  test(`${title}: a route that an agent may have written is not fenced`, async (t) => {
    const { isFenced } = await serveRefusing(t, framework);
    for (const method of ["PUT", "put", "GET", ""])
      assert.equal(await isFenced("/login?a", { method }), false);

    const open = await serveRefusing(t, framework, { unguarded: ["PUT /archive/{id}", "PUT /items/import"] });
    for (const path of ["/archive/7", "/items/import"]) assert.equal(await open.isFenced(path), false);
  });

  test(`${title}: a lookup on a refused route holds for a replica that guards it`, async (t) => {
    const issuer = new Issuer();
    const setup = (routes) => routes.put("/archive/:id", { ...ROUTE, versioned: false }, () => ({}));
    const older = await serveRefusing(t, framework, { issuer });
    const newer = await serveItems(t, { framework, issuer, setup });
    const key = newKey();
    const keys = Object.values(key);

    const written = await newer.send("PUT", "/archive/7", key, "{}");
    const found = await older.lookUp("/archive/7", { keys }, { ...LOGIN, ...issuer.grant(6) });
    assert.equal(found.json.records[keys[0]].state, "succeeded");
    assert.equal(found.headers["ringfence-guard"], written.headers["ringfence-guard"]);
    assert.equal((await newer.send("PUT", "/archive/7", {}, "{}")).result, "409 stale_fence");
  });

  test(`${title}: no guard answers for a refused route that could become another guard's`, async (t) => {
    const other = await connect(t, undefined);
    const setup = (_routes, app) => {
      // Each guard has a discovery route, so the second needs another prefix or application.
      const add = (inner) => framework.guardRoutes(inner, other).put("/other/:id", ROUTE, () => ({}));
      if (framework.name === "Express") return add(app);
      if (framework.name === "Fastify") return app.register(async (inner) => add(inner), { prefix: "/v2" });
      const inner = framework.create();
      add(inner);
      app.route("/v2", inner);
    };
    assert.equal(await (await serveRefusing(t, framework, { setup })).isFenced("/archive/7"), false);
  });
}

export default function undeclared() {
  for (const framework of [...FRAMEWORKS, { ...EXPRESS, create: express4, title: "Express 4" }]) {
    refusedLookups(framework);

    test(`${framework.title ?? framework.name}: an agent writes only to guarded and listed routes`, async (t) => {
      const send = await serve(t, framework, ["POST /login", "POST /hooks/{name}"]);
      for (const path of ["/early", "/early?/login", "/notes/archive", "/hooks/a/delete", "/mounted/a"]) {
        const results = [];
        for (const headers of [BOT, PREVIEW, { "x-user": "ann" }, {}])
          results.push(await send(path, headers));
        assert.deepEqual(results, [403, 403, "ran", "ran"], path);
      }
      assert.notEqual(await send("/inside", BOT), "ran");
      assert.equal(await send("/inside", { "x-user": "ann" }), "ran");
      assert.equal(await send("/mounted/a", BOT, "GET"), "ran");
      assert.equal(await send("/notes/1", BOT), 428);
      assert.deepEqual([await send("/login", BOT), await send("/hooks/a?b", BOT)], ["ran", "ran"]);
      assert.equal(await send("/login", PREVIEW), 400);

      assert.equal(await (await serve(t, framework))("/login", BOT), 403);
    });

    test(`${framework.title ?? framework.name}: a failure of \`agent\` stops an undeclared write`, async (t) => {
      let error;
      const send = await serve(t, framework, ["POST /hooks/{name}"], () => {
        throw error;
      });
      const failure = (members) => Object.assign(new Error("no session"), members);

      for (error of [failure(), new TypeError(), failure({ status: 503 }), failure({ statusCode: 429 })]) {
        assert.deepEqual([await send("/early", BOT), await send("/mounted/a", BOT)], [500, 500]);
        assert.deepEqual([await send("/hooks/a"), await send("/mounted/a", {}, "GET")], ["ran", "ran"]);
      }
      for (error of [failure({ status: 401 }), failure({ statusCode: 403 })]) {
        assert.deepEqual([await send("/early"), await send("/early", PREVIEW)], ["ran", 403]);
      }
    });
  }

  test("Express 4: `agent` can use the methods of the request", async (t) => {
    const send = await serve(t, { ...EXPRESS, create: express4 }, undefined, (req) => req.get("x-user"));
    assert.deepEqual([await send("/early"), await send("/early", BOT)], ["ran", 403]);
  });

  test("a list that cannot be applied fails at startup", async (t) => {
    for (const list of ["POST /login", ["/login"], ["post /login"], ["POST /a/*"], ["POST /{*a}/b"]]) {
      await assert.rejects(connect(t, list), /`unguarded`/);
    }
    const guard = await connect(t, ["POST /", "PUT /files/{*path}", "POST /hooks/:name"]);
    assert.throws(() => EXPRESS.guardRoutes(express.Router(), guard), /the one that you serve/);
  });
}
