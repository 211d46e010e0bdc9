/** Guarded routes without a framework. Every adapter is built on them. */
import type { ServerResponse } from "node:http";
import { isResourceId } from "../common/names.js";
import type { Claim } from "./write/claim.js";
import { ask, call } from "./database/calls.js";
import { performEffect } from "./write/effect.js";
import { beforeHeaders } from "./protection/caching.js";
import { addVersion, matchReads, readEtag } from "./protection/etags.js";
import type { Guard } from "./guard.js";
import type { RequestHeaders } from "./common/headers.js";
import { lookupMethods } from "./route/lookup.js";
import { checkNames } from "./common/options.js";
import { type EndEffect, People, endWithResponse } from "./route/people.js";
import { type PositionOptions, type ReadOptions } from "./route/position-options.js";
import { type Pipeline, type Services, serveWrite, writePipeline } from "./route/pipeline.js";
import { Dispatcher } from "./endpoint/dispatcher.js";
import type { EndpointOptions } from "./endpoint/operation.js";
import { ReadPositions } from "./protection/positions.js";
import type { Rejection } from "./common/rejection.js";
import { RequestTag } from "./route/request-tags.js";
import type { GuardRequest } from "./route/request.js";
import { type GuardResponse, type HandlerResult, asResult } from "./common/response.js";
import {
  type CommonRouteOptions,
  EFFECT_KINDS,
  type EffectRouteOptions,
  METHODS,
  type Method,
  type ProtectedOptions,
  type PublishedRoute,
  WRITE_KINDS,
  type WriteRouteOptions,
  isProtected,
  publish,
  templateOf,
} from "./route/route.js";
import { SharedApprovals } from "./route/shared-approvals.js";
import type { Write } from "./write/write.js";

/** The path at which a service publishes {@link RouteTable.discovery}. */
export const DISCOVERY_PATH = "/.well-known/ringfence-guard";

/** An application can declare the routes of one guard in several tables. */
const approvalsByGuard = new WeakMap<Guard, SharedApprovals>();

/** Performs an admitted write. It returns its response, which the guard sends after the commit. */
export type WriteHandler<Command, Context> = (
  write: Write,
  command: Command,
  req: Context,
) => HandlerResult | Promise<HandlerResult>;

/**
 * Performs a claimed external effect. A status below 500 or a `FinalRejection` is stored and replayed. A
 * `Rejection` declares that nothing happened, and frees the key. Anything else leaves the outcome unknown.
 */
export type EffectHandler<Command, Context> = (
  claim: Claim,
  command: Command,
  req: Context,
) => HandlerResult | Promise<HandlerResult>;

/**
 * Serves one request of a guarded route, and resolves with the response once the transaction has ended. It rejects
 * only with an unexpected error of the route's own functions, for the application's error handling.
 */
export type Endpoint<Context> = (request: GuardRequest, context: Context) => Promise<GuardResponse>;

/**
 * The guarded routes of one service, for any HTTP framework. The framework matches the path and calls the
 * route's {@link Endpoint}. `Context` is the value that it passes on to handlers, usually its request.
 */
export class RouteTable<Context = void> {
  /** @internal */
  readonly guard: Guard;
  /** @internal An adapter replaces this by the positions of its whole application. */
  positions = new ReadPositions();
  readonly #published: PublishedRoute[] = [];
  readonly #reads: { path: string; resource: string }[] = [];
  readonly #approvals: SharedApprovals;
  readonly #endpoints = new Set<Endpoint<Context> | undefined>();
  readonly #people: People;
  /** The names of the routes whose owner has not chosen `atomic`. */
  readonly #undecided = new Map<Endpoint<Context>, string>();
  readonly #effects = new Map<
    Endpoint<Context>,
    (request: GuardRequest, context: Context) => Promise<GuardResponse | EndEffect>
  >();
  #hasLookups = false;
  #hasProtectedRoutes = false;

  constructor(guard: Guard) {
    if (!guard?.engine)
      throw new TypeError("the guard is missing; pass the result of `await Guard.connect(…)`");
    this.guard = guard;
    this.#people = new People(guard);
    this.#approvals = approvalsByGuard.get(guard) ?? new SharedApprovals();
    approvalsByGuard.set(guard, this.#approvals);
  }

  /** Declares a route that writes to the guard's database. `path` has segments such as `:id` and a final `*name`. */
  write<Command>(
    method: Method,
    path: string,
    options: WriteRouteOptions<Command, Context> & Partial<ProtectedOptions>,
    handler: WriteHandler<Command, Context>,
  ): Endpoint<Context> {
    const { engine, retentionMs, defaultIsolation } = this.guard;
    options = this.#withDefaults(options);
    if (options.protected) options = { ...options, positions: options.positions ?? true };
    const route = publish(method, path, options, WRITE_KINDS, retentionMs);
    const { transaction, positions } = options;
    if (positions) this.positions.use(this.guard);
    // The function may choose the level itself, which cannot be checked without a request.
    if (transaction && defaultIsolation !== "read committed") {
      const advice = "its `transaction` function must begin with `BEGIN ISOLATION LEVEL READ COMMITTED`";
      engine.report(
        `${method} ${path}: the default isolation level is ${defaultIsolation}, so ${advice}`,
        undefined,
      );
    }
    return this.#endpoint(route, options, handler, writePipeline(engine, route, options, handler));
  }

  /** Declares a route with an external effect, such as a payment. Only a protected one runs in a transaction. */
  effect<Command>(
    method: Method,
    path: string,
    options: EffectRouteOptions<Command, Context> & Partial<ProtectedOptions>,
    handler: EffectHandler<Command, Context>,
  ): Endpoint<Context> {
    const { engine, retentionMs } = this.guard;
    options = this.#withDefaults(options);
    if (options.protected) options = { ...options, positions: options.positions ?? true };
    const route = publish(method, path, options, EFFECT_KINDS, retentionMs);
    const { deadlineMs, lookUp, version, positions } = options;
    if (positions) this.positions.use(this.guard);
    // If the route is not protected, only the database knows whether a protected table has its resource.
    const checkPositions = (positions ?? !route.versioned) || undefined;
    const endpoint = this.#endpoint(route, options, handler, {
      rules: { ...options, versioned: route.versioned },
      change: { effect: { deadlineMs, lookup: Boolean(lookUp) }, checkPositions },
      execute: async (attempt, command, context, respond) => {
        const claimed = await engine.execute(attempt, async (write) => {
          if (version) write.checkVersion(await version(write.db, command, context));
          return {};
        });
        if (!("permit" in claimed)) return claimed;
        return performEffect(engine, attempt, claimed, {
          lookUp:
            lookUp &&
            (async (claim) => {
              const found = await lookUp(claim, command, context);
              return found == null ? undefined : asResult(found);
            }),
          perform: (claim) => respond(() => handler(claim, command, context)),
        });
      },
    });
    this.#effects.set(endpoint, (request, context) =>
      this.#people.claimEffect(method, options, request, context),
    );
    return endpoint;
  }

  /** @internal Declares a path that serves many operations. */
  dispatcher(path: string, options: EndpointOptions<Context>): Dispatcher<Context & object> {
    const dispatcher = new Dispatcher<Context & object>(this.#services(), path, options);
    this.positions.use(this.guard);
    this.positions.addEndpoint(path);
    this.#hasProtectedRoutes = true;
    for (const route of dispatcher.published.values()) {
      this.#published.push(route);
      this.#approvals.add(route);
    }
    return dispatcher;
  }

  /**
   * Enables the lookups of jobs. Pass each request to the returned function before you route it. That
   * function resolves with the response to a lookup for one of this table's routes, and otherwise with `undefined`.
   *
   * @param find - Returns the endpoint that would serve a write with this method and URL, if there is one.
   */
  lookups(
    find: (method: Method, url: string) => Endpoint<Context> | undefined,
  ): (request: {
    method?: string;
    url?: string;
    headers: RequestHeaders;
  }) => Promise<GuardResponse | undefined> {
    if (typeof find !== "function") {
      throw new TypeError(
        "`find` is missing; pass a function that returns the endpoint for a method and a URL",
      );
    }
    this.#hasLookups = true;
    return async (request) => {
      const { method, url = "", headers } = request;
      const methods = lookupMethods(method, headers);
      const isGuarded = METHODS.some(
        (each) => methods.includes(each) && this.#endpoints.has(find(each, url)),
      );
      return isGuarded ? this.guard.lookups.answer(headers, true, request) : undefined;
    };
  }

  /** Returns whether the caller of a protected route is not an agent. If so, call {@link admitPerson} and not the endpoint. */
  isPerson(headers: RequestHeaders, context: Context): boolean {
    const isPerson = this.guard.accounts.isPerson(headers, context);
    // This spares each of the handler's statements a call of `agent`.
    if (isPerson) RequestTag.find(context)?.end();
    return isPerson;
  }

  /**
   * Prepares a person's write to a protected route, so that agents learn of its external effect, and a repeated effect
   * runs once. If this resolves with a response, send that. Otherwise call the handler. `request` needs its `response`.
   */
  async admitPerson(
    endpoint: Endpoint<Context>,
    request: GuardRequest,
    context: Context,
  ): Promise<GuardResponse | undefined> {
    if (!request.response) throw new TypeError("`admitPerson` must see the response; set `request.response`");
    this.countCommits(endpoint, RequestTag.find(context) ? context : request.response.req);
    const claim = await this.claimForPerson(endpoint, request, context);
    if (typeof claim !== "function") return claim;
    endWithResponse(request.response, this.guard.engine.settings.maxResponseBytes, claim);
    return undefined;
  }

  /** @internal */
  hasEffect(endpoint: Endpoint<Context>): boolean {
    return this.#effects.has(endpoint);
  }

  /** @internal Does all that `admitPerson` does for a route without an effect, and does not wait. */
  countCommits(endpoint: Endpoint<Context>, request: unknown): void {
    const route = this.#undecided.get(endpoint);
    if (route) this.#people.countCommits(route, request);
  }

  /** @internal */
  claimForPerson(
    endpoint: Endpoint<Context>,
    request: GuardRequest,
    context: Context,
  ): Promise<GuardResponse | EndEffect> | undefined {
    return this.#effects.get(endpoint)?.(request, context);
  }

  /** Applies the option `unguarded` to an authenticated request for any other route, and returns its rejection, if any. */
  checkUndeclared(
    request: { method?: string; url?: string; headers: RequestHeaders },
    context: Context,
  ): Rejection | undefined {
    return this.guard.undeclared.check(request, context);
  }

  /** Adds a protected resource's version to the response, if its caller is an agent. Await this before you read its rows. */
  async etag(resource: string, response: ServerResponse, context: Context): Promise<void> {
    if (!response?.req)
      throw new TypeError("`etag` now sets the headers itself; pass the response and the context");
    const version = await readEtag(this.guard.engine, resource, this.positions.begun(response.req));
    const isAgent = () => this.guard.accounts.getsVersion(response.req.headers, context);
    beforeHeaders(response, (status, headers) => addVersion(status, headers, version, isAgent));
  }

  /**
   * Adds a read position to the response to an agent. Await this for every request before you load any row. If it
   * resolves with a rejection, send that instead of serving the request.
   *
   * @param direct - The resource, such as `note/7`, if the request's route shows all of it. With `true`, the
   *   response names it in `Ringfence-Resource`.
   */
  async readPosition(
    request: { method?: string; url?: string; headers: RequestHeaders },
    response: ServerResponse,
    direct?: string | true,
  ): Promise<Rejection | undefined> {
    this.positions.use(this.guard);
    if (!this.positions.arrive(request, response)) return undefined;
    // The caller chooses the path from which the resource comes, and an invalid ID would corrupt the header.
    const isValid = direct === true || (direct && isResourceId(direct));
    return this.positions.addTo(response, request, isValid ? direct : undefined);
  }

  /** @internal Publishes a tagged GET route, and returns the function that recognizes its requests. */
  addRead(path: string, resource: string | null, options: ReadOptions): ReturnType<typeof matchReads> {
    checkNames(options, { direct: true });
    if (typeof (options.direct ?? false) !== "boolean")
      throw new TypeError(`GET ${path}: \`direct\` must be true or false`);
    if (resource === null) {
      if (!options.direct)
        throw new TypeError(
          `GET ${path}: a read without a resource has no ETag; name one, or add \`direct: true\``,
        );
      const matches = matchReads(path, "any");
      this.positions.use(this.guard);
      this.positions.addRead((method, url) => (matches(method, url) ? true : undefined), null, true);
      return () => undefined;
    }

    const match = matchReads(path, resource);
    if (options.direct) this.positions.use(this.guard);
    this.positions.addRead(match, resource, options.direct);
    this.#reads.push({ path: templateOf(path), resource });
    return match;
  }

  /** Returns the discovery document, to serve as JSON at {@link DISCOVERY_PATH}. */
  discovery(): { routes: PublishedRoute[]; reads?: { path: string; resource: string }[] } {
    const routes = this.#published.map((route) => {
      const paths = this.#reads.filter(({ resource }) => resource === route.resource).map(({ path }) => path);
      const read = paths.includes(route.path) ? route.path : paths.sort((a, b) => a.length - b.length)[0];
      return read === undefined ? route : { ...route, read };
    });
    return { routes, reads: [...this.#reads] };
  }

  /**
   * Like {@link discovery}, and also lists the protected tables' resources, against which `policy check` compares rules.
   * Serve this if a route is `protected`. `tables` is null if the caller is not an agent, or the database has failed.
   */
  async discoveryWithTables(
    context: Context,
  ): Promise<ReturnType<RouteTable["discovery"]> & { tables?: string[] | null }> {
    const { accounts, engine } = this.guard;
    if (!this.#hasProtectedRoutes) return this.discovery();
    // The path needs no login, so other callers must not learn the names.
    if (accounts.ofRead(context) === "") return { ...this.discovery(), tables: null };

    try {
      const description = call("ringfence.describe_database", { with_families: true });
      return {
        ...this.discovery(),
        tables: (await ask<{ families: string[] }>(engine.pool, description)).families,
      };
    } catch (error) {
      engine.report("failed to list the protected tables", error);
      return { ...this.discovery(), tables: null };
    }
  }

  /** Returns the `x-ringfence` declarations, to merge into the service's OpenAPI document. */
  openapi(): { paths: Record<string, Record<string, object>> } {
    const paths: Record<string, Record<string, object>> = {};
    for (const { method, path, ...declaration } of this.discovery().routes) {
      // OpenAPI has one entry for a method and a path.
      if (declaration.operation !== undefined) continue;
      (paths[path] ??= {})[method.toLowerCase()] = { "x-ringfence": declaration };
    }
    return { paths };
  }

  /** An existing route keeps its inputs, and names its resources as `ringfence.protect` does. */
  #withDefaults<Options extends Partial<ProtectedOptions> & { unlisted?: string; escape?: boolean }>(
    options: Options,
  ): Options {
    const { unlisted = "include", escape = true } = options;
    if (options.protected) return { ...options, unlisted, escape };
    return this.guard.accounts.isShared ? { ...options, unlisted } : options;
  }

  #services(): Services {
    const { guard, positions } = this;
    return { guard, positions, approvals: this.#approvals, hasLookups: this.#hasLookups };
  }

  #endpoint<Command>(
    route: PublishedRoute,
    options: CommonRouteOptions<Command, Context> & PositionOptions<Command>,
    handler: unknown,
    pipeline: Pipeline<Command, Context>,
  ): Endpoint<Context> {
    if (typeof handler !== "function") {
      throw new TypeError(`${route.method} ${route.path}: the handler is missing; pass it after the options`);
    }
    this.#hasProtectedRoutes ||= isProtected(options);
    this.#published.push(route);
    this.#approvals.add(route);
    // A route with an effect has declared that it acts outside the database.
    const isUndecided = options.atomic == null && !pipeline.change.effect;
    const undecidedRoute = isUndecided ? `${route.method} ${route.path}` : undefined;
    const declaration = {
      route,
      options,
      pipeline,
      knownHeaders: new Set<string>(),
      undecidedRoute,
      sharedAs: route,
    };
    const endpoint: Endpoint<Context> = (request, context) =>
      serveWrite(this.#services(), declaration, request, context);
    this.#endpoints.add(endpoint);
    if (undecidedRoute) this.#undecided.set(endpoint, undecidedRoute);
    return endpoint;
  }
}
