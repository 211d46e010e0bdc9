/** Guarded routes for Hono 4 and 5. */
import type { Context, Env, Handler, Hono, Input, MiddlewareHandler } from "hono";
import type { BodyOptions } from "./route/body.js";
import type { Claim } from "./write/claim.js";
import { warnAboutSetup } from "./common/diagnostics.js";
import type { Guard } from "./guard.js";
import { HandlerMisuse, PASSED_ON } from "./common/held.js";
import { tagReads } from "./hono/etags.js";
import { answerLookups, routeLookups } from "./hono/lookups.js";
import { carryPositions } from "./hono/positions.js";
import { serveEndpoint } from "./hono/endpoint.js";
import { describe, hold, respond } from "./hono/exchange.js";
import type { EndpointOptions } from "./endpoint/operation.js";
import { checkUndeclared, isServed } from "./hono/undeclared.js";
import type { Lookups } from "./route/lookup.js";
import type { EndEffect } from "./route/people.js";
import type { ReadOptions } from "./route/position-options.js";
import { ReadPositions } from "./protection/positions.js";
import type { Rejection } from "./common/rejection.js";
import { RefusedLookups } from "./route/refused-lookups.js";
import { type HandlerResult, encodeRejection } from "./common/response.js";
import {
  type EffectRouteOptions,
  type Method,
  type ProtectedOptions,
  type WriteRouteOptions,
  checkParameterNames,
  isProtected,
  joinPaths,
  wildcardOf,
} from "./route/route.js";
import { DISCOVERY_PATH, type EffectHandler, type Endpoint, RouteTable, type WriteHandler } from "./table.js";
import { NOT_SERVED } from "./route/undeclared.js";
import { clientStatus } from "./write/commits.js";
import type { Write } from "./write/write.js";

export * from "./index.js";
export type { HonoRoutes };

/** The values that the validators in a list of middleware give to `c.req.valid`. */
type InputOf<List> = List extends [infer First, ...infer Rest]
  ? ValidatedBy<First> & InputOf<Rest>
  : List extends [...infer Rest, infer Last]
    ? InputOf<Rest> & ValidatedBy<Last>
    : Input;

/** The values that one middleware validates. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- Hono's context is invariant in these.
type ValidatedBy<Middleware> = Middleware extends Handler<any, any, infer I> ? I : Input;

/** The options that only Hono routes have. */
export interface HonoOptions<E extends Env = Env, M extends Handler<E, string>[] = Handler<E, string>[]> {
  /**
   * Middleware that runs first, also for replays, such as authentication and validators. Headers and cookies
   * that a validator returns are part of the fingerprint, and its query parameters are accepted.
   */
  middleware?: [...M];
}

/** Adds a route that writes to the guard's database. A protected route takes an ordinary Hono handler. */
export type AddHonoRoute<E extends Env> = (<
  Command,
  Path extends string,
  M extends Handler<E, string>[] = Handler<E, string>[],
>(
  path: Path,
  options: WriteRouteOptions<Command, Context<E, Path, InputOf<M>>> & HonoOptions<E, M> & ProtectedOptions,
  handler: Handler<E, Path, InputOf<M>>,
) => void) &
  // `Parameters` takes the last signature, which must be that of an ordinary route.
  (<Command, Path extends string, M extends Handler<E, string>[] = Handler<E, string>[]>(
    path: Path,
    options: WriteRouteOptions<Command, Context<E, Path, InputOf<M>>> &
      HonoOptions<E, M> & { protected?: never },
    handler: WriteHandler<Command, Context<E, Path, InputOf<M>>>,
  ) => void);

/**
 * Returns an object that adds guarded routes to `app`, and lists them at `/.well-known/ringfence-guard`.
 *
 * Pass the application that you serve, and declare the routes of a mounted router with `under`. Pass a route's
 * validators in its option `middleware`.
 */
export function guardRoutes<E extends Env>(app: Hono<E>, guard: Guard): HonoRoutes<E> {
  const table = new RouteTable<Context<E>>(guard);
  const routes = new HonoRoutes(app, table, "", app);
  app.get(DISCOVERY_PATH, async (c) => c.json(await table.discoveryWithTables(c)));
  routeLookups(app, sendLookup);
  RefusedLookups.of(app).add(guard);
  checkUndeclared(app, guard.undeclared, sendRejection);
  table.positions = ReadPositions.of(app);
  carryPositions(app, table.positions);
  return routes;
}

/** Returns the response for a rejection in a route that is not guarded, such as a read. */
export function sendRejection(c: Context, rejection: Rejection): Response {
  return respond(c, encodeRejection(rejection));
}

/** Adds guarded routes to a Hono application. */
class HonoRoutes<E extends Env> {
  /** @internal */
  constructor(
    private readonly app: Hono<E>,
    private readonly table: RouteTable<Context<E>>,
    private readonly prefix: string,
    private readonly root: Hono<E>,
  ) {
    if (typeof app?.basePath !== "function") {
      throw new TypeError("expected a Hono application; use the entry point of your framework");
    }
  }

  /** Adds a `PUT` route that writes to the guard's database. */
  readonly put = this.#registrar("PUT");
  /** Adds a `PATCH` route that writes to the guard's database. */
  readonly patch = this.#registrar("PATCH");
  /** Adds a `POST` route that writes to the guard's database. */
  readonly post = this.#registrar("POST");
  /** Adds a `DELETE` route that writes to the guard's database. */
  readonly delete = this.#registrar("DELETE");

  /** Adds a protected route with an external effect. */
  effect<Command, Path extends string, M extends Handler<E, string>[] = Handler<E, string>[]>(
    method: Method,
    path: Path,
    options: EffectRouteOptions<Command, Context<E, Path, InputOf<M>>> & HonoOptions<E, M> & ProtectedOptions,
    handler: Handler<E, Path, InputOf<M>>,
  ): void;
  /** Adds a route with an external effect, such as a payment. */
  effect<Command, Path extends string, M extends Handler<E, string>[] = Handler<E, string>[]>(
    method: Method,
    path: Path,
    options: EffectRouteOptions<Command, Context<E, Path, InputOf<M>>> &
      HonoOptions<E, M> & { protected?: never },
    handler: EffectHandler<Command, Context<E, Path, InputOf<M>>>,
  ): void;
  effect<Command, Path extends string>(
    method: Method,
    path: Path,
    { middleware = [], ...options }: EffectRouteOptions<Command, Context<E, Path>> & HonoOptions<E>,
    handler: unknown,
  ): void {
    const table = this.table as RouteTable<Context<E, Path>>;
    this.#add(
      method,
      path,
      options,
      middleware,
      table.effect(method, this.#fullPath(path), options, holding(adapt(options, handler))),
      handler,
    );
  }

  /**
   * Guards a path that serves many operations, such as that of GraphQL or MCP. Without `handler`, the handlers that
   * you add afterwards serve it.
   */
  endpoint(
    path: string,
    { middleware = [], ...options }: EndpointOptions<Context<E>> & HonoOptions<E>,
    handler?: Handler<E>,
  ): void {
    checkParameterNames(this.#fullPath(path));
    const serve = serveEndpoint(this.table.dispatcher(this.#fullPath(path), options), options);
    for (const each of [...middleware, serve, ...(handler ? [handler] : [])]) this.app.all(path, each);
    answerLookups(serve, { middleware: 0, guard: this.table.guard, isEndpoint: true });
  }

  /**
   * Gives the reads of `path` the version of a protected resource, such as `note/{id}`, as it was on their arrival.
   * If the path of a `direct` read has a slug instead of the key, pass `null`, and set the response's `Ringfence-Resource`.
   */
  etag(path: string, resource: string | null, options: ReadOptions = {}): void {
    tagReads(this.root, this.table, this.#fullPath(path), resource, options);
  }

  /** Returns an object that adds guarded routes to another application, which you then mount at `prefix`. */
  under(prefix: string, app: Hono<E>): HonoRoutes<E> {
    return new HonoRoutes(app, this.table, this.#fullPath(prefix), this.root);
  }

  /** Returns the `x-ringfence` declarations, to merge into the service's OpenAPI document. */
  openapi(): { paths: Record<string, Record<string, object>> } {
    return this.table.openapi();
  }

  #registrar(method: Method): AddHonoRoute<E> {
    return <Command, Path extends string>(
      path: Path,
      { middleware = [], ...options }: WriteRouteOptions<Command, Context<E, Path>> & HonoOptions<E>,
      handler: unknown,
    ): void => {
      const table = this.table as RouteTable<Context<E, Path>>;
      this.#add(
        method,
        path,
        options,
        middleware,
        table.write(method, this.#fullPath(path), options, holding(adapt(options, handler))),
        handler,
      );
    };
  }

  #fullPath(path: string): string {
    // Hono has no public accessor for the base path before a request.
    const { _basePath: base = "/" } = this.app as unknown as { _basePath?: string };
    return joinPaths(joinPaths(this.prefix, base), path);
  }

  #add<Path extends string>(
    method: Method,
    path: Path,
    options: BodyOptions,
    middleware: Handler<E, string>[],
    endpoint: Endpoint<Context<E, Path>>,
    handler: unknown,
  ): void {
    checkParameterNames(this.#fullPath(path));
    const wildcard = wildcardOf(path);
    const serve: MiddlewareHandler = async (c, next) => {
      if (!isServed(this.root)) warnAboutSetup(NOT_SERVED);
      const context = c as Context<E, Path>;
      if (isProtected(options) && this.table.isPerson(c.req.header(), context)) {
        const run = () => (handler as MiddlewareHandler)(c, next);
        const table = this.table as RouteTable<Context<E, Path>>;
        table.countCommits(endpoint, context);
        if (!table.hasEffect(endpoint)) return run();

        const claim = (await table.claimForPerson(endpoint, describe(c, options, wildcard), context))!;
        return typeof claim === "function" ? runPersonalEffect(c, run, claim) : respond(c, claim);
      }

      // The application may be mounted at another path than the one that was declared. Braces hold a pattern.
      checkParameterNames(matchedPath(c).replace(/\{.*?\}(?=\??(\/|$))/g, ""));
      return respond(c, await endpoint(describe(c, options, wildcard), context));
    };
    const pattern = wildcard ? path.replace(/\*(\w+)$/, ":$1{.+}") : path;
    for (const each of [...middleware, serve]) this.app.on(method, pattern, each);
    answerLookups(serve, { middleware: middleware.length, guard: this.table.guard });
  }
}

async function runPersonalEffect(
  c: Context,
  run: () => Promise<Response | void>,
  end: EndEffect,
): Promise<Response | void> {
  let returned;
  try {
    returned = await run();
  } catch (error) {
    await end({ status: clientStatus(error) });
    throw error;
  }

  const response = returned ?? c.res;
  // A stream may never end, so its body is not stored.
  const isStream = response.headers.has("transfer-encoding");
  const body = isStream
    ? undefined
    : await response
        .clone()
        .arrayBuffer()
        .then(
          (bytes) => Buffer.from(bytes),
          () => undefined,
        );
  await end({ status: response.status, headers: [...response.headers], body });
  return returned;
}

type MatchResult = [matches: [[handler: unknown, route: { path: string }]][]];

/**
 * Hono 5 has no `routePath`, but keeps the match under a symbol. Its helper in `hono/route` knows only the symbol of
 * its own copy of Hono, and a loader such as tsx gives the application another copy than this package.
 */
function matchedPath({ req }: Context): string {
  const { routePath } = req as { routePath?: string };
  if (routePath !== undefined) return routePath;

  const [key] = Object.getOwnPropertySymbols(Object.getPrototypeOf(req));
  const path = key && (Reflect.get(req, key) as MatchResult)[0][req.routeIndex]?.[0][1].path;
  if (path === undefined) throw new Error("the guard cannot read the matched route; use Hono 4 or 5");
  return path;
}

type TableHandler = (permit: Write | Claim, command: unknown, c: Context) => Promise<HandlerResult>;

function adapt(options: object, handler: unknown): TableHandler {
  if (!isProtected(options) || typeof handler !== "function") return handler as TableHandler;
  const next = () => Promise.reject(new HandlerMisuse(PASSED_ON));
  return (_permit, _command, c) => (handler as Handler)(c, next) as Promise<Response>;
}

function holding(handler: TableHandler): TableHandler {
  if (typeof handler !== "function") return handler;
  return (permit, command, c) => hold(c, () => handler(permit, command, c));
}

async function sendLookup(c: Context, lookups: Lookups, isCertain: boolean): Promise<Response> {
  return respond(c, await lookups.answer(c.req.header(), isCertain, c));
}
