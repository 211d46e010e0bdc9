// A set-up that cannot work fails before the first request.
import assert from "node:assert/strict";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import express from "express";
import express4 from "express4";
import pg from "pg";
import { Guard, migrate } from "ringfence/guard";
import { EXPRESS, FASTIFY, FRAMEWORKS, HONO } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { CREATE, Issuer, ROUTE, save, serve } from "../support/service.js";

const connect = (pool) => Guard.connect({ pool, jwks: new Issuer().jwks });

export default function startup() {
  test("the pool must be a pg.Pool that can write", async () => {
    for (const pool of [undefined, postgres.url(), new pg.Client(postgres.url()), drizzle(postgres.pool)]) {
      await assert.rejects(connect(pool), /must be a `pg.Pool`/);
      await assert.rejects(migrate(pool), /must be a `pg.Pool`/);
    }
    await assert.rejects(
      connect(postgres.connect({ options: "-c default_transaction_read_only=on" })),
      /read-only/,
    );
    await postgres.pool.query("CREATE ROLE reader LOGIN; GRANT USAGE ON SCHEMA ringfence TO reader");
    await postgres.pool.query("GRANT SELECT ON ALL TABLES IN SCHEMA ringfence TO reader");
    await assert.rejects(connect(postgres.connect({ user: "reader" })), /role cannot write/);
  });

  test("another default isolation level works, and is reported for a transaction function", async (t) => {
    const pool = postgres.connect({ options: "-c default_transaction_isolation=serializable" });
    const { errors, result, routes } = await serve(t, { pool });
    assert.deepEqual([await result(CREATE), errors], ["200 created", []]);
    routes.put("/a/:id", { ...ROUTE, transaction() {} }, save);
    assert.match(errors[0].message, /BEGIN ISOLATION LEVEL READ COMMITTED/);
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: mistakes in a declaration`, async () => {
      const guard = await connect(postgres.pool);
      const other = framework === EXPRESS ? HONO : EXPRESS;
      assert.throws(() => framework.guardRoutes(other.create(), guard), /entry point of your framework/);
      assert.throws(
        () => framework.guardRoutes(framework.create(), Promise.resolve(guard)),
        /await Guard.connect/,
      );
      const routes = framework.guardRoutes(framework.create(), guard);
      for (const [path, options, message] of [
        ["/a/:id", { middlewares: [] }, /unknown option `middlewares`/],
        ["/a/:name", {}, /not a path parameter/],
        ["/a{/:id}", {}, /only literal segments/],
        ["/a/:id", { resource: "item/:id" }, /template such as/],
        ["/a/:id", { resource: "my items/{id}" }, /never gives a valid/],
        ["/a/:id", { action: "*" }, /`action`/],
        ["/a/:id", { retryForMs: 1e12 }, /`retryForMs`/],
        ["/a/:id", { command: { parse() {} } }, /`command` has the wrong type/],
        ["/a/:id", { commandHeaders: ["Ringfence-Grant"] }, /differs between retries/],
        ["/a/:id", { form: true, rawBody: true }, /exclude each other/],
      ]) {
        assert.throws(() => routes.put(path, { ...ROUTE, ...options }, save), message);
      }
      assert.throws(() => routes.put("/a/:id", ROUTE), /handler is missing/);
      assert.throws(() => routes.effect("POST", "/a/:id", ROUTE, save), /`deadlineMs`/);
      assert.throws(() => routes.effect("GET", "/a/:id", ROUTE, save), /method must be/);
    });
  }

  test("a router or schema that hides inputs from the guard", async () => {
    const guard = await connect(postgres.pool);
    const routes = EXPRESS.guardRoutes(express4(), guard);
    assert.throws(() => routes.put("/a/*id", ROUTE, save), /Express 4 has no named wildcards/);
    assert.throws(() => routes.under("/a/:id", express.Router()).put("/", ROUTE, save), /mergeParams/);
    const opaque = { ...ROUTE, route: { schema: { headers: { validate() {} } } } };
    assert.throws(
      () => FASTIFY.guardRoutes(FASTIFY.create(), guard).put("/a/:id", opaque, save),
      /`commandHeaders`/,
    );
  });
}
