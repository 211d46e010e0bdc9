/**
 * The routing of lookups in Hono. A lookup gets the handlers that its write would get, without those that are
 * specific to the write's method. Only the application that is served knows all of them.
 */
import type { Context, Env, Hono } from "hono";
import type { Guard } from "../guard.js";
import { LOOKUP_HEADER, type Lookups, lookupMethods } from "../route/lookup.js";
import { RefusedLookups } from "../route/refused-lookups.js";

/** A guarded route. */
interface LookupRoute {
  /** The number of its own middleware functions. */
  middleware: number;
  guard: Guard;
  /** Whether it passes requests on to the later handlers. */
  isEndpoint?: boolean;
}

type SendLookup = (c: Context, lookups: Lookups, isCertain: boolean) => Promise<Response>;

/** The result of a Hono router: the matching handlers in order, and then the values of their parameters. */
export type Matches = [[[handler: object, route: { method: string }], params: unknown][], ...unknown[]];

const guarded = new WeakMap<object, LookupRoute>();
const apps = new WeakSet<object>();
const routed = new WeakSet<Request>();

/** Lets a guard answer the lookups of the writes that reach `handler`. */
export function answerLookups(handler: object, route: LookupRoute): void {
  guarded.set(handler, route);
}

/** Returns whether a write came through an application that routes lookups. */
export function hasLookups(c: Context): boolean {
  return routed.has(c.req.raw);
}

/** Routes the lookups that `app` serves. */
export function routeLookups<E extends Env>(app: Hono<E>, send: SendLookup): void {
  if (apps.has(app)) return;
  apps.add(app);
  const { fetch } = app;
  app.fetch = (request, ...rest) => {
    if (request.method !== "GET") {
      routed.add(request);
      return fetch(request, ...rest);
    }
    const methods = lookupMethods("GET", {
      [LOOKUP_HEADER]: request.headers.get(LOOKUP_HEADER) ?? undefined,
    });
    if (methods.length === 0) return fetch(request, ...rest);

    const match = (method: string, path: string) => {
      const chains = methods.map((each) =>
        lookupChain(app.router.match(each, path), refuserOf(app, each, request.url), send),
      );
      return chains.find(Boolean) ?? app.router.match(method, path);
    };
    return withMatcher(app, match, () => fetch(request, ...rest));
  };
}

/** Routes one request with `match`. Hono matches before it runs or awaits anything, so no other request is affected. */
export function withMatcher<E extends Env, T>(
  app: Hono<E>,
  match: (method: string, path: string) => Matches,
  fetch: () => T,
): T {
  const { router } = app;
  const matchOnce: typeof match = (method, path) => {
    app.router = router;
    return match(method, path);
  };
  app.router = { match: matchOnce } as typeof router;
  try {
    return fetch();
  } finally {
    app.router = router;
  }
}

function refuserOf<E extends Env>(app: Hono<E>, method: string, url: string): Lookups | undefined {
  // `app.route` copies the routes of another application, which can have its own guard.
  const refused = RefusedLookups.of(app);
  for (const { handler } of app.routes) {
    const route = routeOf(handler);
    if (route) refused.add(route.guard);
  }
  return refused.find(method, url);
}

/** `refuser` has refused the write, unless a guarded route has got it. */
function lookupChain(
  [handlers, ...values]: Matches,
  refuser: Lookups | undefined,
  send: SendLookup,
): Matches | undefined {
  const isShared = ([[, { method }]]: Matches[0][number]) => method === "ALL";
  const answerAt = (index: number, lookups: Lookups, isCertain: boolean): Matches => {
    const [[, declaration], params] = handlers[index] ?? [[undefined, { method: "GET" }], {}];
    const answer = (c: Context) => send(c, lookups, isCertain);
    return [[...handlers.slice(0, index).filter(isShared), [[answer, declaration], params]], ...values];
  };

  for (const [index, [[handler]]] of handlers.entries()) {
    const route = routeOf(handler);
    if (!route) continue;

    // Any other handler of the write's method may have taken the write.
    const isFirst = handlers.slice(0, index).filter(isShared).length + route.middleware === index;
    return answerAt(index, route.guard.lookups, isFirst || refuser !== undefined);
  }
  if (!refuser) return undefined;

  const own = handlers.findIndex((each) => !isShared(each));
  return answerAt(own < 0 ? handlers.length : own, refuser, true);
}

/** `app.route` wraps the handlers of an application that has its own error handler. */
export function routeOf(handler: object): LookupRoute | undefined {
  const { __COMPOSED_HANDLER: inner } = handler as { __COMPOSED_HANDLER?: object };
  return inner ? routeOf(inner) : guarded.get(handler);
}
