/** Guarded routes for Fastify 5. */
import type { FastifyInstance, FastifyReply, FastifyRequest, RouteShorthandOptions } from "fastify";
import type { BodyOptions } from "./route/body.js";
import type { Claim } from "./write/claim.js";
import { isCredentialHeader } from "./common/credentials.js";
import { mayVary } from "./route/header-reads.js";
import type { EndpointOptions } from "./endpoint/operation.js";
import { wrapEndpoint } from "./fastify/endpoint.js";
import { LookupRouter } from "./fastify/lookups.js";
import { carryPositions, runOrdinary, tagReads } from "./fastify/protected.js";
import { HeldReply, send } from "./fastify/reply.js";
import { describeRequest, useParser } from "./fastify/request.js";
import { DECLARED, checkUndeclared } from "./fastify/undeclared.js";
import type { Dispatcher } from "./endpoint/dispatcher.js";
import type { Guard } from "./guard.js";
import { rootOf } from "./fastify/patches.js";
import type { ReadOptions } from "./route/position-options.js";
import { RefusedLookups } from "./route/refused-lookups.js";
import { ReadPositions } from "./protection/positions.js";
import { Rejection } from "./common/rejection.js";
import { type HandlerResult, encodeRejection } from "./common/response.js";
import {
  type EffectRouteOptions,
  METHODS,
  type Method,
  PROTOCOL_HEADER,
  type ProtectedOptions,
  type WriteRouteOptions,
  checkParameterNames,
  isProtected,
  joinPaths,
  wildcardOf,
} from "./route/route.js";
import { DISCOVERY_PATH, type Endpoint, RouteTable } from "./table.js";
import type { Write } from "./write/write.js";

export * from "./index.js";
export type { FastifyRoutes };

/** The request of a guarded route. `Params` is the type of its path parameters. */
export type FastifyGuardedRequest<Params = Record<string, string>> = FastifyRequest<{ Params: Params }>;

/** The options that only Fastify routes have. */
export interface FastifyOptions {
  /**
   * Fastify's own route options, such as `schema` and hooks. Hooks run first, also for replays. The properties of
   * the `querystring` and `headers` schemas are part of the fingerprint.
   */
  route?: RouteShorthandOptions;
}

/** Performs an admitted write or a claimed effect. It returns its response, or sends it through `reply`. */
export type FastifyHandler<Permit extends Write | Claim, Command> = (
  permit: Permit,
  command: Command,
  request: FastifyGuardedRequest,
  reply: FastifyReply,
) => HandlerResult | FastifyReply | Promise<HandlerResult | FastifyReply | void>;

/** An ordinary Fastify handler, which a protected route takes. `Request` can have the types of its inputs. */
export type FastifyProtectedHandler<Request = FastifyGuardedRequest> = (
  this: FastifyInstance,
  request: Request,
  reply: FastifyReply,
) => unknown;

/** Adds a route that writes to the guard's database. */
export type AddFastifyRoute = (<Command, Request extends FastifyRequest = FastifyGuardedRequest>(
  path: string,
  options: WriteRouteOptions<Command, FastifyGuardedRequest> & FastifyOptions & ProtectedOptions,
  handler: FastifyProtectedHandler<Request>,
) => void) &
  // `Parameters` takes the last signature, which must be that of an ordinary route.
  (<Command>(
    path: string,
    options: WriteRouteOptions<Command, FastifyGuardedRequest> & FastifyOptions & { protected?: never },
    handler: FastifyHandler<Write, Command>,
  ) => void);

/**
 * Returns an object that adds guarded routes to `app`, and lists them at `/.well-known/ringfence-guard`.
 *
 * Pass the application that you serve, and declare the routes of a plugin with `under`.
 */
export function guardRoutes(app: FastifyInstance, guard: Guard): FastifyRoutes {
  const table = new RouteTable<FastifyGuardedRequest>(guard);
  const routes = new FastifyRoutes(app, table);
  table.positions = ReadPositions.of(rootOf(app), (positions) => carryPositions(rootOf(app), positions));
  app.get(DISCOVERY_PATH, (request) => table.discoveryWithTables(request as FastifyGuardedRequest));
  RefusedLookups.of(rootOf(app)).add(guard);
  checkUndeclared(app, guard.undeclared);
  return routes;
}

/** Sends a rejection from a route that is not guarded, such as a read. */
export function sendRejection(reply: FastifyReply, rejection: Rejection): FastifyReply {
  return send(reply, encodeRejection(rejection));
}

const heldReplies = new WeakMap<FastifyRequest, HeldReply>();

/** Adds guarded routes to a Fastify instance or plugin. */
class FastifyRoutes {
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
    private readonly app: FastifyInstance,
    private readonly table: RouteTable<FastifyGuardedRequest>,
  ) {
    if (typeof app?.addContentTypeParser !== "function") {
      throw new TypeError("expected a Fastify instance; use the entry point of your framework");
    }
  }

  /** Adds a protected route with an external effect. */
  effect<Command, Request extends FastifyRequest = FastifyGuardedRequest>(
    method: Method,
    path: string,
    options: EffectRouteOptions<Command, FastifyGuardedRequest> & FastifyOptions & ProtectedOptions,
    handler: FastifyProtectedHandler<Request>,
  ): void;
  /** Adds a route with an external effect, such as a payment. */
  effect<Command>(
    method: Method,
    path: string,
    options: EffectRouteOptions<Command, FastifyGuardedRequest> & FastifyOptions & { protected?: never },
    handler: FastifyHandler<Claim, Command>,
  ): void;
  effect<Command>(
    method: Method,
    path: string,
    { route = {}, ...options }: EffectRouteOptions<Command, FastifyGuardedRequest> & FastifyOptions,
    handler: unknown,
  ): void {
    const fullPath = joinPaths(this.app.prefix, path);
    const endpoint = this.table.effect(
      method,
      fullPath,
      this.#withSchema(options, route),
      holding(options, handler),
    );
    this.#add(method, path, options, route, endpoint, handler);
  }

  /**
   * Guards a path that serves many operations, such as that of GraphQL or MCP. Without `handler`, the routes that you
   * or a plugin add for exactly that path serve it.
   */
  endpoint(
    path: string,
    options: EndpointOptions<FastifyGuardedRequest>,
    handler?: FastifyProtectedHandler,
  ): void {
    const fullPath = joinPaths(this.app.prefix, path);
    checkParameterNames(fullPath);
    wrapEndpoint(this.app, fullPath, this.table.dispatcher(fullPath, options) as Dispatcher<FastifyRequest>);
    if (handler) this.app.all<{ Params: Record<string, string> }>(path, handler);

    const paths = fullPaths(this.app.prefix, path, {});
    const { lookups } = this.table.guard;
    for (const method of METHODS) LookupRouter.of(this.app).routes.push({ method, paths, lookups });
  }

  /**
   * Gives the reads of `path` the version of a protected resource, such as `note/{id}`, as it was on their arrival.
   * If the path of a `direct` read has a slug instead of the key, pass `null`, and set the response's `Ringfence-Resource`.
   */
  etag(path: string, resource: string | null, options: ReadOptions = {}): void {
    tagReads(this.app, this.table, joinPaths(this.app.prefix, path), resource, options);
  }

  /** Returns an object that adds guarded routes to the instance of a plugin, with its prefix and hooks. */
  under(plugin: FastifyInstance): FastifyRoutes {
    return new FastifyRoutes(plugin, this.table);
  }

  /** Returns the `x-ringfence` declarations, to merge into the service's OpenAPI document. */
  openapi(): { paths: Record<string, Record<string, object>> } {
    return this.table.openapi();
  }

  #registrar(method: Method): AddFastifyRoute {
    return <Command>(
      path: string,
      { route = {}, ...options }: WriteRouteOptions<Command, FastifyGuardedRequest> & FastifyOptions,
      handler: unknown,
    ): void => {
      const fullPath = joinPaths(this.app.prefix, path);
      const endpoint = this.table.write(
        method,
        fullPath,
        this.#withSchema(options, route),
        holding(options, handler),
      );
      this.#add(method, path, options, route, endpoint, handler);
    };
  }

  /** Adds the query parameters and headers of a schema. Secret headers are passed with each request, as digests. */
  #withSchema<Options extends { query?: string[]; commandHeaders?: string[]; ignore?: string[] }>(
    options: Options,
    { schema }: RouteShorthandOptions,
  ): Options {
    const ignored = (options.ignore ?? []).map((name) => name.toLowerCase());
    const query = this.#propertiesOf(
      schema?.querystring ?? (schema as { query?: unknown } | undefined)?.query,
    );
    const headers = this.#propertiesOf(schema?.headers);
    if (!headers && !options.commandHeaders) {
      throw new TypeError("the guard cannot read this `headers` schema; list its inputs in `commandHeaders`");
    }
    const inputs = headers?.filter((name) => !PROTOCOL_HEADER.test(name) && !identifiesCaller(name));
    // A value of the wrong type is passed on, so that the table rejects it.
    const extend = (listed: string[] = [], declared: string[] = []) =>
      Array.isArray(listed)
        ? [...new Set([...listed, ...declared.filter((name) => !ignored.includes(name.toLowerCase()))])]
        : listed;
    return {
      ...options,
      query: extend(options.query, query),
      commandHeaders: extend(options.commandHeaders, inputs),
    };
  }

  /** Returns the property names of a JSON schema or a Zod object, or `undefined` if they cannot be found. */
  #propertiesOf(schema: unknown): string[] | undefined {
    if (schema === undefined) return [];
    const { properties, shape, $ref, allOf, anyOf, oneOf } = schema as Record<string, object | undefined>;
    const shared = typeof $ref === "string" ? (this.app.getSchema(String($ref).replace(/#$/, "")) ?? {}) : [];
    const parts = [shared, allOf, anyOf, oneOf].flatMap((part): unknown => part ?? []);
    const lists = parts.map((part) => this.#propertiesOf(part));
    if (properties ?? shape) lists.push(Object.keys(properties ?? shape ?? {}));
    return lists.length > 0 && lists.every(Boolean) ? (lists.flat() as string[]) : undefined;
  }

  #add(
    method: Method,
    path: string,
    options: BodyOptions,
    route: RouteShorthandOptions,
    endpoint: Endpoint<FastifyGuardedRequest>,
    handler: unknown,
  ): void {
    checkParameterNames(joinPaths(this.app.prefix, path));
    const secrets = (this.#propertiesOf(route.schema?.headers) ?? []).filter((name) =>
      identifiesCaller(name),
    );
    const wildcard = wildcardOf(path);
    const bodyOptions = { ...options, maxBodyBytes: options.maxBodyBytes ?? route.bodyLimit };
    const url = wildcard ? path.slice(0, -wildcard.length) : path;
    // A lookup may lack the header by which a constraint selects the route.
    const hasLookups = Object.keys(route.constraints ?? {}).length === 0;
    // The guard's strict parser must not replace the parsers of other routes, so each route is a plugin.
    void this.app.register((scope, _options, done) => {
      // The other users of a protected route rely on the application's parsers.
      if (!isProtected(options)) useParser(scope, bodyOptions);
      scope.setErrorHandler((error, _request, reply) => {
        if (error instanceof Rejection) return sendRejection(reply, error);
        throw error;
      });
      scope.route({
        ...route,
        config: { ...route.config, [DECLARED]: true },
        method,
        url,
        handler: (request, reply) => {
          const context = request as FastifyGuardedRequest;
          if (isProtected(options) && this.table.isPerson(request.headers, context)) {
            const run = () => (handler as FastifyProtectedHandler).call(request.server, context, reply);
            this.table.countCommits(endpoint, context);
            if (!this.table.hasEffect(endpoint)) return run();

            // A handler that returns nothing sends its reply later, and Fastify waits for a returned reply.
            const runOrWait = (returned = run()) => (returned === undefined ? reply : returned);
            return this.table
              .admitPerson(endpoint, describeRequest(request, reply, options, wildcard, secrets), context)
              .then((response) => (response ? send(reply, response) : runOrWait()));
          }

          const held = new HeldReply(reply);
          heldReplies.set(request, held);
          const described = describeRequest(request, reply, options, wildcard, secrets);
          described.hasLookups = hasLookups;
          endpoint(described, context)
            .finally(() => held.release())
            .then((response) => void send(reply, response))
            .catch(
              (error) => void reply.send(error instanceof Error ? error : Object.assign(new Error(), error)),
            );
        },
      });
      done();
    });
    if (hasLookups) {
      const paths = fullPaths(this.app.prefix, url, route);
      LookupRouter.of(this.app).routes.push({ method, paths, lookups: this.table.guard.lookups });
    }
  }
}

/** Fastify can serve the root of a prefix with and without a final slash. */
function fullPaths(
  prefix: string,
  url: string,
  { prefixTrailingSlash = "both" }: RouteShorthandOptions,
): string[] {
  if (url === "") return [prefix || "/"];
  if (url !== "/" || !prefix) return [joinPaths(prefix, url)];
  return { both: [prefix, `${prefix}/`], slash: [`${prefix}/`], "no-slash": [prefix] }[prefixTrailingSlash];
}

function holding(options: object, handler: unknown) {
  // The table rejects it.
  if (typeof handler !== "function") return handler as never;
  return (permit: Write | Claim, command: unknown, request: FastifyGuardedRequest) =>
    heldReplies
      .get(request)!
      .run((reply) =>
        isProtected(options)
          ? runOrdinary(
              () => (handler as FastifyProtectedHandler).call(request.server, request, reply),
              reply,
            )
          : (handler as FastifyHandler<Write | Claim, unknown>)(permit, command, request, reply),
      );
}

/** Such a header of a schema is part of the command, but is not published as one for a gateway to forward. */
function identifiesCaller(name: string): boolean {
  return isCredentialHeader(name) && mayVary(name.toLowerCase());
}
