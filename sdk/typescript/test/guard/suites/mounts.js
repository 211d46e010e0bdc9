// The parameters of the path at which a router is mounted are inputs too.
import assert from "node:assert/strict";
import { cpSync, mkdtempDisposableSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import express5 from "express";
import express4 from "express4";
import { Hono as Hono5 } from "hono";
import { Hono as Hono4 } from "hono4";
import { FASTIFY, HONO } from "../support/frameworks.js";
import { PREVIEW, ROUTE, serve } from "../support/service.js";

/** `mount(routes, app, add)` sets the service up. Returns a function that previews a write below a prefix. */
async function mounted(t, mount, { route, ...options }) {
  const add = (routes) => routes.put("/orders/:id", { ...ROUTE, versioned: false, ...route }, () => ({}));
  const { send } = await serve(t, { ...options, setup: (routes, app) => mount(routes, app, add) });
  return async (prefix, body = {}) => {
    const { json } = await send("PUT", `${prefix}/orders/7`, PREVIEW, JSON.stringify(body));
    return json.command ?? json.detail;
  };
}

const withParams = (params, body = {}) => ({ body, params });

/** A loader such as tsx gives the application and the SDK each their own copy of a module. */
async function copyOfHono() {
  using directory = mkdtempDisposableSync(join(tmpdir(), "hono-"));
  const filter = (path) => !path.endsWith(".d.ts");
  cpSync(new URL(".", import.meta.resolve("hono")), directory.path, { recursive: true, filter });
  writeFileSync(join(directory.path, "package.json"), '{"type": "module"}');
  return (await import(pathToFileURL(join(directory.path, "index.js")))).Hono;
}

export default function mounts() {
  for (const [name, express] of Object.entries({ "Express 5": express5, "Express 4": express4 })) {
    const commandsOf = (t, declared, attach, { route, router = express.Router() } = {}) =>
      mounted(
        t,
        (routes, app, add) => {
          add(routes.under(declared, router));
          attach(app, router);
          // Only a declared path passes the check of undeclared routes. No request gets as far as this route.
          routes.put("/:first/:second/orders/:id", ROUTE, assert.fail);
        },
        {
          app: express(),
          route,
        },
      );

    test(`${name}: every parameter of a mount path is fingerprinted`, async (t) => {
      for (const [declared, attach, router] of [
        ["/t/:account", (app, router) => app.use("/t/:account", router)],
        [
          "/t/:account",
          (app, router) => app.use("/t/:account", router),
          express.Router({ mergeParams: true }),
        ],
        ["/t/:account", (app, router) => app.use("/t/:account", (...call) => router(...call))],
        ["", (app, router) => app.use("/t/:account", router)],
        ["/t", (app, router) => app.use("/t", express.Router().use("/:account", router))],
        ["", (app, router) => app.use("/t/:account", express().use(router))],
        ["", (app, router) => app.use("/t/:account", router), express()],
      ]) {
        const commandOf = await commandsOf(t, declared, attach, { router });
        assert.deepEqual(await commandOf("/t/a%20n"), withParams({ account: "a n" }), String(attach));
      }
    });

    test(`${name}: a shadowed parameter and an untraceable mount are fingerprinted`, async (t) => {
      for (const attach of [
        (app, router) => app.use("/t/:id", router),
        (app, router) => app.use("/t/:account", (...call) => router(...call)),
      ]) {
        const commandOf = await commandsOf(t, "", attach);
        assert.notDeepEqual(await commandOf("/t/ann"), await commandOf("/t/bob"));
      }
    });

    test(`${name}: a literal mount path and an accounted parameter leave the command as it is`, async (t) => {
      const literal = await commandsOf(t, "", (app, router) => app.use("/api", express().use("/v1", router)));
      assert.deepEqual(await literal("/api/v1"), {});
      const attach = (app, router) => app.use("/t/:account", router);
      const under = (route) => commandsOf(t, "/t/:account", attach, { route });
      assert.deepEqual(await (await under({ ignore: ["account"] }))("/t/ann"), {});
      const command = (body, req) => ({ ...body, account: req.baseUrl.slice(3) });
      assert.deepEqual(await (await under({ command }))("/t/ann"), { account: "ann" });
      const transfer = { from: "ann", to: "bob" };
      const copied = await under({ command: (body) => ({ ...body }) });
      assert.deepEqual(await copied("/t/ann", transfer), withParams({ account: "ann" }, transfer));
    });
  }

  for (const [name, load] of Object.entries({
    "Hono 5": () => Hono5,
    "Hono 4": () => Hono4,
    "Another copy of Hono 5": copyOfHono,
  })) {
    test(`${name} fingerprints the parameters of a mount path, and fails if it hides one`, async (t) => {
      const Hono = await load();
      const at = (path) => {
        const child = new Hono();
        return mounted(t, (routes, app, add) => (add(routes.under("", child)), app.route(path, child)), {
          framework: HONO,
          app: new Hono(),
        });
      };
      assert.deepEqual(await (await at("/t/:account"))("/t/ann"), withParams({ account: "ann" }));
      for (const path of ["/t/:id", "/t/*"]) assert.match(await (await at(path))("/t/ann"), /its own name/);
    });
  }

  test("Fastify fingerprints the parameters of a prefix, and fails if it hides one", async (t) => {
    const at = (prefix) =>
      mounted(
        t,
        (routes, app, add) => app.register(async (plugin) => add(routes.under(plugin)), { prefix }),
        { framework: FASTIFY },
      );
    assert.deepEqual(await (await at("/t/:account"))("/t/ann"), withParams({ account: "ann" }));
    await assert.rejects(at("/t/:id"), /its own name/);
  });
}
