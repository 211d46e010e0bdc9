/** Guarded routes for Express 4 and 5. */
import express, {
  type IRouter,
  type NextFunction,
  type Request,
  type RequestHandler,
  type Response,
} from "express";
import {
  type BodyOptions,
  DEFAULT_MAX_BODY_BYTES,
  type RequestBody,
  bodyTooLarge,
  incompleteBody,
} from "./route/body.js";
import type { EndpointOptions } from "./endpoint/operation.js";
import { serveEndpoint } from "./express/endpoint.js";
import { answerLookups, routeLookups, routeOuterLookups } from "./express/lookups.js";
import { hiddenParameters } from "./express/mounts.js";
import { carryPositions, runOrdinary, tagReads } from "./express/protected.js";
import { checkUndeclared, declareRoute } from "./express/undeclared.js";
import type { Guard } from "./guard.js";
import { sendResponse } from "./common/held.js";
import type { ReadOptions } from "./route/position-options.js";
import { RefusedLookups } from "./route/refused-lookups.js";
import { ReadPositions } from "./protection/positions.js";
import type { Rejection } from "./common/rejection.js";
import { type WriteResult, encodeRejection } from "./common/response.js";
import {
  type CommonRouteOptions,
  type EffectRouteOptions,
  METHODS,
  type Method,
  type ProtectedOptions,
  type WriteRouteOptions,
  isProtected,
  joinPaths,
  parameters,
  templateOf,
  wildcardOf,
} from "./route/route.js";
import { DISCOVERY_PATH, type EffectHandler, type Endpoint, RouteTable } from "./table.js";
import type { Write } from "./write/write.js";

export * from "./index.js";
export type { GuardedRoutes };

/** The options that only Express routes have. */
export interface ExpressOptions {
  /** Middleware that runs first, also for replays, such as the service's own authentication. */
  middleware?: RequestHandler[];
}

/** The options of a guarded Express route. */
export interface RouteOptions<Command = unknown>
  extends WriteRouteOptions<Command, Request>, ExpressOptions {}

/** Performs an admitted write. It returns its response, or sends it through `req.res` and returns `{}`. */
export type RouteHandler<Command> = (
  write: Write,
  command: Command,
  req: Request,
) => WriteResult | Promise<WriteResult>;

/** Adds a route that writes to the guard's database. A protected route takes an ordinary Express handler. */
export type AddExpressRoute = (<Command, Req = Request, Res = Response>(
  path: string,
  options: RouteOptions<Command> & ProtectedOptions,
  handler: (req: Req, res: Res, next: NextFunction) => unknown,
) => void) &
  // `Parameters` takes the last signature, which must be that of an ordinary route.
  (<Command>(
    path: string,
    options: RouteOptions<Command> & { protected?: never },
    handler: RouteHandler<Command>,
  ) => void);

/**
 * Returns an object that adds guarded routes to `app`, and lists them at `/.well-known/ringfence-guard`.
 *
 * Pass the application that you serve, and declare the routes of a mounted router with `under`.
 */
export function guardRoutes(app: IRouter, guard: Guard): GuardedRoutes {
  const table = new RouteTable<Request>(guard);
  const routes = new GuardedRoutes(app, table, "", app);
  table.positions = ReadPositions.of(app, (positions) => carryPositions(app, positions));
  app.get(DISCOVERY_PATH, async (req, res) => void res.json(await table.discoveryWithTables(req)));
  routeLookups(app);
  RefusedLookups.of(app).add(guard);
  checkUndeclared(app, guard.undeclared);
  return routes;
}

/** Sends a rejection from a route that is not guarded, such as a read. */
export function sendRejection(res: Response, rejection: Rejection): void {
  sendResponse(res, encodeRejection(rejection));
}

/** Adds guarded routes to an Express application or router. */
class GuardedRoutes {
  /** Adds a `PUT` route that writes to the guard's database. */
  readonly put = this.#registrar("PUT");
  /** Adds a `PATCH` route that writes to the guard's database. */
  readonly patch = this.#registrar("PATCH");
  /** Adds a `POST` route that writes to the guard's database. */
  readonly post = this.#registrar("POST");
  /** Adds a `DELETE` route that writes to the guard's database. */
  readonly delete = this.#registrar("DELETE");

  /** @internal */
  constructor(
    private readonly router: IRouter,
    private readonly table: RouteTable<Request>,
    private readonly prefix: string,
    private readonly root: IRouter,
  ) {
    if (typeof router !== "function" || typeof router.use !== "function") {
      throw new TypeError("expected an Express application or router; use the entry point of your framework");
    }
  }

  /** Adds a protected route with an external effect. */
  effect<Command, Req = Request, Res = Response>(
    method: Method,
    path: string,
    options: EffectRouteOptions<Command, Request> & ExpressOptions & ProtectedOptions,
    handler: (req: Req, res: Res, next: NextFunction) => unknown,
  ): void;
  /** Adds a route with an external effect, such as a payment. */
  effect<Command>(
    method: Method,
    path: string,
    options: EffectRouteOptions<Command, Request> & ExpressOptions & { protected?: never },
    handler: EffectHandler<Command, Request>,
  ): void;
  effect<Command>(
    method: Method,
    path: string,
    options: EffectRouteOptions<Command, Request> & ExpressOptions,
    handler: unknown,
  ): void {
    const { middleware, ...rest } = { unlisted: "include" as const, ...options };
    this.#add(method, path, rest, middleware, handler, (fullPath) =>
      this.table.effect(method, fullPath, rest, adapt(rest, handler)),
    );
  }

  /**
   * Guards a path that serves many operations, such as that of GraphQL or MCP. Without `handler`, the middleware and
   * routes that you add afterwards serve it.
   */
  endpoint(
    path: string,
    { middleware = [], ...options }: EndpointOptions<Request> & ExpressOptions,
    handler?: RequestHandler,
  ): void {
    const fullPath = joinPaths(this.prefix, path);
    const limit = options.maxBodyBytes ?? DEFAULT_MAX_BODY_BYTES;
    const serve = serveEndpoint(this.table.dispatcher(fullPath, options), this.prefix, limit);
    this.router.all(path, ...middleware, serve, ...(handler ? [handler] : []));
    for (const method of METHODS) declareRoute(this.root, method, fullPath);
    answerLookups(this.router, this.table.guard.lookups);
  }

  /**
   * Gives the reads of `path` the version of a protected resource, such as `note/{id}`, as it was on their arrival.
   * If the path of a `direct` read has a slug instead of the key, pass `null`, and set the response's `Ringfence-Resource`.
   */
  etag(path: string, resource: string | null, options: ReadOptions = {}): void {
    tagReads(this.root, this.table, joinPaths(this.prefix, path), resource, options);
  }

  /** Returns an object that adds guarded routes to a router, which you mount at `prefix`. */
  under(prefix: string, router: IRouter): GuardedRoutes {
    return new GuardedRoutes(router, this.table, joinPaths(this.prefix, prefix), this.root);
  }

  /** Returns the `x-ringfence` declarations, to merge into the service's OpenAPI document. */
  openapi(): { paths: Record<string, Record<string, object>> } {
    return this.table.openapi();
  }

  #registrar(method: Method): AddExpressRoute {
    return <Command>(path: string, options: RouteOptions<Command>, handler: unknown): void => {
      const { middleware, ...rest } = { unlisted: "include" as const, ...options };
      this.#add(method, path, rest, middleware, handler, (fullPath) =>
        this.table.write(method, fullPath, rest, adapt(rest, handler)),
      );
    };
  }

  #add<Command>(
    method: Method,
    path: string,
    options: CommonRouteOptions<Command, Request>,
    middleware: RequestHandler[] | undefined,
    handler: unknown,
    declare: (fullPath: string) => Endpoint<Request>,
  ): void {
    this.#checkRouter(path, options.resource);
    const endpoint = declare(joinPaths(this.prefix, path));
    const receive = receiver(options);
    this.router[method.toLowerCase() as Lowercase<Method>](path, ...(middleware ?? []), (req, res, next) => {
      const isPerson = isProtected(options) && this.table.isPerson(req.headers, req);
      const runForPerson = () => (handler as RequestHandler)(req, res, next);
      if (isPerson && !this.table.hasEffect(endpoint)) {
        this.table.countCommits(endpoint, req);
        return runForPerson();
      }

      // Express 5 parses the query again at each access, which would hide the reads of `command`.
      const { query, params, headers, originalUrl: url } = req;
      Object.defineProperty(req, "query", {
        value: query,
        configurable: true,
        writable: true,
        enumerable: true,
      });
      const body = () => receive(req, res);
      const onBody = (decoded: unknown) => (req.body = decoded ?? (req.body as unknown));
      const hiddenParams = hiddenParameters(req, this.prefix);
      const request = { url, headers, params, hiddenParams, query, body, onBody, response: res };
      if (isPerson) {
        this.table
          .admitPerson(endpoint, request, req)
          .then((response) => (response ? sendResponse(res, response) : runForPerson()))
          .catch(next);
        return;
      }

      routeOuterLookups(req);
      // Error middleware may have its own response for a validation error.
      endpoint({ ...request, rethrowsInvalid: true, hasLookups: true }, req)
        .then((response) => sendResponse(res, response))
        .catch(next);
    });
    declareRoute(this.root, method, joinPaths(this.prefix, path));
    answerLookups(this.router, this.table.guard.lookups);
  }

  #checkRouter(path: string, resource: unknown): void {
    const { router } = this;
    if (wildcardOf(path) && ("lazyrouter" in router || "process_params" in router)) {
      throw new TypeError(`${path}: Express 4 has no named wildcards; use Express 5, or \`:name\` segments`);
    }
    const inherited = parameters(templateOf(this.prefix)).find((name) =>
      parameters(String(resource)).includes(name),
    );
    if (inherited && !("mergeParams" in router && router.mergeParams)) {
      throw new TypeError(
        `${path}: the router hides :${inherited}; create it with \`{ mergeParams: true }\``,
      );
    }
  }
}

type TableHandler = (permit: unknown, command: unknown, req: Request) => Promise<WriteResult>;

function adapt(options: object, handler: unknown): TableHandler {
  if (!isProtected(options) || typeof handler !== "function") return handler as TableHandler;
  return (_permit, _command, req) => runOrdinary(handler as RequestHandler, req);
}

/** The returned function reads the bytes, or takes the result of a body parser that ran earlier. */
function receiver(options: BodyOptions): (req: Request, res: Response) => Promise<RequestBody> {
  const limit = options.maxBodyBytes ?? DEFAULT_MAX_BODY_BYTES;
  const read = express.raw({ type: () => true, limit });
  return async (req, res) => {
    if (!("transfer-encoding" in req.headers || Number(req.headers["content-length"]) > 0)) return undefined;
    if (req.readableEnded) return Buffer.isBuffer(req.body) ? req.body : { parsed: req.body as unknown };
    const failure = await new Promise<unknown>((resolve) => read(req, res, resolve));
    if (!failure && Buffer.isBuffer(req.body)) return req.body;
    throw (failure as { status?: number } | undefined)?.status === 413
      ? bodyTooLarge(limit)
      : incompleteBody();
  };
}
