/** The check of undeclared routes in Hono. Any handler can authenticate or serve the write, so it precedes each. */
import type { Context, Env, Hono, MiddlewareHandler } from "hono";
import { Rejection } from "../common/rejection.js";
import { type UndeclaredRoutes, isWrite } from "../route/undeclared.js";
import { type Matches, routeOf, withMatcher } from "./lookups.js";

const served = new WeakSet<object>();

/** Returns whether requests enter through this application, and not through one in which it is mounted. */
export function isServed(app: object): boolean {
  return served.has(app);
}

export function checkUndeclared<E extends Env>(
  app: Hono<E>,
  undeclared: UndeclaredRoutes,
  reject: (c: Context, rejection: Rejection) => Response,
): void {
  const withCheck =
    (handler: MiddlewareHandler): MiddlewareHandler =>
    async (c, next) => {
      const rejection = undeclared.check(
        { method: c.req.method, url: c.req.url, headers: c.req.header() },
        c,
      );
      if (rejection) return reject(c, rejection);
      try {
        return await handler(c, next);
      } catch (error) {
        // `guard.db` repeats the check, and Hono would turn its error into a 500.
        if (error instanceof Rejection && error.code === "forbidden") return reject(c, error);
        throw error;
      }
    };

  const { fetch } = app;
  app.fetch = (request, ...rest) => {
    served.add(app);
    if (!isWrite(request.method)) return fetch(request, ...rest);
    const match = (method: string, path: string) => checkedChain(app.router.match(method, path), withCheck);
    return withMatcher(app, match, () => fetch(request, ...rest));
  };
}

function checkedChain(
  [handlers, ...values]: Matches,
  withCheck: (handler: MiddlewareHandler) => object,
): Matches {
  const routes = handlers.map(([[handler]]) => routeOf(handler));
  const position = routes.findIndex(Boolean);
  const guarded = routes[position];

  const chain = handlers.map((entry, index): typeof entry => {
    const [[handler, declaration], params] = entry;
    // A route such as `/notes/archive` can hide a guarded `/notes/:id`, so only middleware may precede that one.
    const leadsToGuard = guarded && (declaration.method === "ALL" || index >= position - guarded.middleware);
    return leadsToGuard ? entry : [[withCheck(handler as MiddlewareHandler), declaration], params];
  });
  return [chain, ...values];
}
