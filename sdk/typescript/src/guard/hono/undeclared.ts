/**
 * The check of undeclared routes in Hono, and the tag of its requests. Any handler can authenticate or serve the
 * write, so the check precedes each.
 */
import type { IncomingMessage, ServerResponse } from "node:http";
import type { Context, Env, Hono, MiddlewareHandler } from "hono";
import { Rejection } from "../common/rejection.js";
import { withTag } from "../database/tags.js";
import { LOOKUP_HEADER } from "../route/lookup.js";
import { RequestTag } from "../route/request-tags.js";
import { type UndeclaredRoutes, isWrite } from "../route/undeclared.js";
import { type Matches, routeOf, withMatcher } from "./lookups.js";

const served = new WeakSet<object>();
const contexts = new WeakMap<Request, Context>();

/** Returns the context of a request that has reached a handler. */
export function contextOf(request: Request): Context | undefined {
  return contexts.get(request);
}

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
    // A lookup has its own routing, which must recognize the handlers.
    if (request.method === "GET" && request.headers.has(LOOKUP_HEADER)) return fetch(request, ...rest);

    // Only the server of Node.js passes these.
    const { incoming, outgoing } = (rest[0] ?? {}) as {
      incoming?: IncomingMessage;
      outgoing?: ServerResponse;
    };
    const headers = incoming?.headers ?? Object.fromEntries(request.headers);
    const tag = RequestTag.of(
      incoming ?? request,
      { method: request.method, url: request.url, headers },
      outgoing,
    );
    const tagOf = (c: Context) => {
      contexts.set(request, c);
      return tag.claim(undeclared, c);
    };
    const match = (method: string, path: string) => {
      const matches = app.router.match(method, path);
      return taggedChain(isWrite(method) ? checkedChain(matches, withCheck) : matches, tagOf);
    };
    const response = withMatcher(app, match, () => fetch(request, ...rest));
    if (!incoming) Promise.resolve(response).then(tag.end, tag.end);
    return response;
  };
}

/** Each handler sets the tag again, because middleware can call `next` in another request's context. */
function taggedChain([handlers, ...values]: Matches, tagOf: (c: Context) => RequestTag): Matches {
  const chain = handlers.map(([[handler, declaration], params]): Matches[0][number] => {
    const tagged: MiddlewareHandler = (c, next) =>
      withTag(tagOf(c), () => (handler as MiddlewareHandler)(c, next));
    // The check of another guard must still recognize a guarded route.
    return [[Object.assign(tagged, { __COMPOSED_HANDLER: handler }), declaration], params];
  });
  return [chain, ...values];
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
    const followsEndpoint = guarded?.isEndpoint && index > position;
    return leadsToGuard && !followsEndpoint
      ? entry
      : [[withCheck(handler as MiddlewareHandler), declaration], params];
  });
  return [chain, ...values];
}
