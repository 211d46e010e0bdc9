/** Compiled by `npm run lint`. `Parameters` must describe an ordinary route, and calls must infer both kinds. */
import type { Env, MiddlewareHandler } from "hono";
import { validator } from "hono/validator";
import type { Pool } from "pg";

import type { Guard, GuardedRoutes } from "../../src/guard/express.js";
import type { FastifyRoutes } from "../../src/guard/fastify.js";
import type { HonoRoutes } from "../../src/guard/hono.js";
import { type RouteTable, versionHeaders } from "../../src/guard/index.js";

const options = { resource: "note/{id}", action: "edit" };

export function express(routes: GuardedRoutes, effect: Parameters<typeof routes.effect>[2]): void {
  const put: Parameters<typeof routes.put> = ["/", options, (write) => ({ body: write.nextVersion(1) })];
  routes.put(...put);
  routes.put("/", { ...options, command: () => 1 }, (write, count) => ({ body: write.nextVersion(count) }));
  routes.put("/", { ...options, protected: true }, (req, res) => res.json(req.params));
  const checked = { ...options, protected: true, positions: "direct", command: () => 1 } as const;
  routes.put("/", { ...checked, disregardsIndependent: (count) => count > 0 }, (_req, res) => res.end());
  routes.put("/", { ...options, protected: true, summary: true }, (_req, res) => res.end());
  routes.etag("/:id", "note/{id}", { direct: true });
  // @ts-expect-error A protected handler gets no `Write`.
  routes.put("/", { ...options, protected: true }, (write) => write.nextVersion(1));

  routes.effect("POST", "/", effect, (claim) => ({ body: claim.inDoubt }));
  routes.effect("POST", "/", { ...effect, protected: true }, (req, res) => res.json(req.params));
}

export function fastify(routes: FastifyRoutes, effect: Parameters<typeof routes.effect>[2]): void {
  const put: Parameters<typeof routes.put> = ["/", options, (write) => ({ body: write.nextVersion(1) })];
  routes.put(...put);
  routes.put("/", { ...options, command: () => 1 }, (write, count) => ({ body: write.nextVersion(count) }));
  routes.put("/", { ...options, protected: true }, (request, reply) => reply.send(request.params));
  // @ts-expect-error A protected handler gets no `Write`.
  routes.put("/", { ...options, protected: true }, (write) => write.nextVersion(1));

  routes.effect("POST", "/", effect, (claim) => ({ body: claim.inDoubt }));
  routes.effect("POST", "/", { ...effect, protected: true }, (request, reply) => reply.send(request.params));
}

export function hono(routes: HonoRoutes<Env>, effect: Parameters<typeof routes.effect>[2]): void {
  const put: Parameters<typeof routes.put> = ["/", options, (write) => ({ body: write.nextVersion(1) })];
  routes.put(...put);
  routes.put("/", { ...options, command: () => 1 }, (write, count) => ({ body: write.nextVersion(count) }));
  routes.put("/", { ...options, protected: true }, (c) => c.json(c.req.path));
  // @ts-expect-error A protected handler gets no `Write`.
  routes.put("/", { ...options, protected: true }, (write) => write.nextVersion(1));

  routes.effect("POST", "/", effect, (claim) => ({ body: claim.inDoubt }));
  routes.effect("POST", "/", { ...effect, protected: true }, (c) => c.json(c.req.path));
}

type WithUser = { Variables: { user: string } };

export function honoValidators(routes: HonoRoutes<WithUser>, login: MiddlewareHandler<WithUser>): void {
  const body = validator("json", (sent, c) => (sent ? { cents: 1 } : c.text("invalid", 400)));
  const query = validator("query", () => ({ mode: "a" }));
  const shared = { ...options, protected: true } as const;

  routes.put("/:id", { ...shared, middleware: [login, body, query] }, (c) => {
    const cents: number = c.req.valid("json").cents;
    // @ts-expect-error The validator returns a string.
    const mode: number = c.req.valid("query").mode;
    return c.json([cents, mode, c.req.param("id").length, c.var.user.length]);
  });
  routes.put("/", { ...shared, middleware: [validator("json", () => ({ n: 1 }))] }, (c) =>
    c.json(c.req.valid("json").n),
  );
  routes.put("/", { ...shared, middleware: [validator("json", (sent) => ({ n: Number(sent) }))] }, (c) =>
    c.json(c.req.valid("json").n),
  );
  routes.put("/", { ...options, middleware: [body] }, (_write, _command, c) => ({
    body: c.req.valid("json").cents,
  }));
  routes.put("/", { ...options, middleware: [body], command: (_, c) => c.req.valid("json") }, (_, input) => ({
    body: input.cents,
  }));
  routes.effect("POST", "/", { ...shared, deadlineMs: 1, middleware: [body] }, (c) =>
    c.json(c.req.valid("json").cents),
  );

  // Other middleware keeps its types, in a list of any length or written in place.
  const list: MiddlewareHandler<WithUser>[] = [login];
  routes.put("/", { ...shared, middleware: list }, (c) => c.text(c.var.user));
  routes.put("/", { ...shared, middleware: [...list, body] }, (c) => c.json(c.req.valid("json").cents));
  routes.put("/", { ...shared, middleware: [(c, next) => (c.set("user", "ann"), next()), body] }, (c) =>
    c.json(c.req.valid("json").cents),
  );
  // @ts-expect-error The route has no validator.
  routes.put("/", { ...shared, middleware: [login] }, (c) => c.json(c.req.valid("json")));
}

export function database(guard: Guard, pool: Pool, open: (pool: Pool) => { note: number }): [Pool, number] {
  // @ts-expect-error An ORM needs the function that creates its client.
  guard.db({}, open(pool));
  return [guard.db({}, pool), guard.db({}, open(pool), open).note];
}

export const headers = [versionHeaders(1, "note/1"), ...[2, 3].map(versionHeaders)];

export function mergedDiscovery(tables: RouteTable[]): object {
  return tables.map((table) => table.discovery()).reduce((a, b) => ({ routes: [...a.routes, ...b.routes] }));
}
