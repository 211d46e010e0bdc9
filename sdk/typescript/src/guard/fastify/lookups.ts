/** The routing of lookups in Fastify. A hook of the root instance sees them with or without a GET route. */
import { unescape } from "node:querystring";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { send } from "./reply.js";
import { type Lookups, lookupMethods } from "../route/lookup.js";
import { rootOf } from "./patches.js";
import { RefusedLookups } from "../route/refused-lookups.js";
import type { Method } from "../route/route.js";

const PARAMETER = /:(\w+)|\*$/g;

/** A guarded route. `paths` are in the syntax of Fastify, with the prefix. */
export interface LookupRoute {
  method: Method;
  paths: string[];
  lookups: Lookups;
}

const routers = new WeakMap<object, LookupRouter>();

/** The guarded routes of one server, of all its guards. */
export class LookupRouter {
  readonly routes: LookupRoute[] = [];
  readonly #listings = new Map<Method, string>();

  static of(app: FastifyInstance): LookupRouter {
    const root = rootOf(app);
    if (!routers.has(root)) routers.set(root, new LookupRouter(root));
    return routers.get(root)!;
  }

  private constructor(private readonly root: FastifyInstance) {
    // This is the last stage before the schema of a GET route could reject the lookup.
    root.addHook("preValidation", (request, reply, done) => {
      const refuser = this.#refuserOf(request);
      const route = refuser ? undefined : this.#find(request);
      const lookups = refuser ?? route?.lookups;
      if (!lookups) return done();

      lookups
        .answer(request.headers, !route || this.#isCertain(route), request)
        .then((response) => void send(reply, response))
        .catch(done);
    });
  }

  /** Whichever route has got the write, this guard has refused or recorded it. It does not check an unknown path. */
  #refuserOf({ method, headers, url }: FastifyRequest): Lookups | undefined {
    const routed = lookupMethods(method, headers).find((each) => this.root.findRoute({ method: each, url }));
    return routed ? RefusedLookups.of(this.root).find(routed, url) : undefined;
  }

  #find({ method, headers, url }: FastifyRequest): LookupRoute | undefined {
    for (const each of lookupMethods(method, headers)) {
      const found = this.root.findRoute({ method: each, url });
      const route = this.routes.find(
        ({ method, paths }) =>
          found && method === each && paths.some((path) => this.#gives(path, found.params, url)),
      );
      if (route) return route;
    }
    return undefined;
  }

  /** Fastify does not reveal which route it has found, but its parameters rebuild the URL only from its own path. */
  #gives(path: string, params: Record<string, string | undefined>, url: string): boolean {
    const names = Array.from(path.matchAll(PARAMETER), ([, name = "*"]) => name);
    if (names.sort().join() !== Object.keys(params).sort().join()) return false;
    const rebuilt = path.replace(PARAMETER, (_, name: string = "*") => params[name]!);
    return this.#normalize(rebuilt) === this.#normalize(unescape(url.replace(/[?#].*/s, "")));
  }

  #normalize(path: string): string {
    const config = this.root.initialConfig as Record<string, unknown>;
    const has = (name: string, value: boolean) =>
      config[name] === value || (config.routerOptions as typeof config | undefined)?.[name] === value;
    if (has("ignoreDuplicateSlashes", true)) path = path.replace(/\/+/g, "/");
    if (has("ignoreTrailingSlash", true)) path = path.replace(/\/$/, "");
    return has("caseSensitive", false) ? path.toLowerCase() : path;
  }

  /** A route that differs only by a constraint, or by the pattern of a parameter, has the same parameters. */
  #isCertain({ method, paths }: LookupRoute): boolean {
    const listing = this.#listings.get(method) ?? this.root.printRoutes({ method, commonPrefix: false });
    this.#listings.set(method, listing);
    const parameters = paths[0]!.match(PARAMETER) ?? [];
    return !listing.includes(`(${method}) {`) && !parameters.some((name) => listing.includes(`${name}(`));
  }
}
