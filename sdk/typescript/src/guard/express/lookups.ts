/**
 * The routing of lookups in Express. A lookup passes through a view of each router, which has the same middleware
 * and mounts, no GET routes, and a stand-in for each route of the write's method. It stays a GET request, so no
 * mistake here can run the handler of a write.
 */
import type { IRouter, NextFunction, Request, Response } from "express";
import { sendResponse } from "../common/held.js";
import { type Lookups, lookupMethods } from "../route/lookup.js";

type Handler = (req: Request, res: Response, next: NextFunction) => void;

/** Express has no public way to route by another method, but these parts have this shape in versions 4 and 5. */
interface Router {
  stack: Layer[];
  params: Record<string, ((...call: [...Parameters<Handler>, ...unknown[]]) => unknown)[]>;
  handle: Handler;
}

interface Layer {
  name: string;
  handle: Handler & Partial<Router> & Application;
  route?: Route;
}

export interface Route {
  stack: { method?: string; handle: Handler }[];
  methods: Record<string, boolean>;
}

interface Application {
  _router?: Router;
  router?: Router;
  lazyrouter?: unknown;
  parent?: Application;
}

/** The progress of one lookup. */
interface Search {
  methods: string[];
  routers: Set<Router>;
  /** False once the lookup has passed something that may have taken the write. */
  isCertain: boolean;
}

const guarded = new WeakMap<Route, Lookups>();
const intercepted = new WeakSet<Router>();
const refused = new WeakMap<Request, Lookups>();
const searches = new WeakMap<Request, Search>();
const standIns = new WeakSet<object>();

/** Lets a guard answer the lookups for the route that has just been added to `app`. */
export function answerLookups(app: IRouter, lookups: Lookups): void {
  const route = routerOf(app as Application)?.stack.at(-1)?.route;
  if (route) guarded.set(route, lookups);
  routeLookups(app);
}

/** Lets a guard answer this lookup unless a guarded route does, because it refuses the write on all other routes. */
export function answerIfUndeclared(req: Request, lookups: Lookups): void {
  refused.set(req, lookups);
}

/** Routes the lookups that enter an application or a router. */
export function routeLookups(app: IRouter): void {
  const router = routerOf(app as Application);
  if (router) intercept(router);
}

/** Does the same for the applications around a request's route, which the guard may not have been given. */
export function routeOuterLookups(req: Request): Router[] {
  const routers: Router[] = [];
  for (let app = req.app as unknown as Application | undefined; app; app = app.parent) {
    const router = routerOf(app);
    if (router) routers.unshift(router);
  }
  routers.forEach(intercept);
  return routers;
}

export function isGuarded(route: Route): boolean {
  return guarded.has(route);
}

export function routerOf(app: Application): Router | undefined {
  if ("stack" in app) return app as Router;
  // In Express 4, reading `router` throws.
  return app.lazyrouter ? app._router : app.router;
}

function intercept(router: Router): void {
  if (intercepted.has(router)) return;
  intercepted.add(router);
  const { handle } = router;
  router.handle = (req, res, done) => {
    const methods = lookupMethods(req.method, req.headers ?? {}).map((method) => method.toLowerCase());
    if (methods.length === 0) return handle.call(router, req, res, done);

    // If no route has the write's method, the outermost router answers after all of its middleware.
    const refuser = searches.has(req) ? undefined : refused.get(req);
    const end: NextFunction = (error?: unknown) =>
      refuser && !error ? respond(refuser, true, req, res, done) : done(error);

    const search = searches.get(req) ?? { methods, routers: new Set(), isCertain: true };
    searches.set(req, search);
    search.routers.add(router);
    handle.call(viewOf(router, search), req, res, end);
  };
}

function viewOf(router: Router, search: Search): Router {
  // The callbacks of `app.param` usually load the row, which the write may have deleted.
  const params: Router["params"] = {};
  for (const [name, callbacks] of Object.entries(router.params)) {
    params[name] = callbacks.map(
      (callback) =>
        (req, res, next, ...rest) =>
          standIns.has(req.route as object) ? next() : callback(req, res, next, ...rest),
    );
  }
  const stack = router.stack.flatMap((layer) =>
    layer.route ? viewOfRoute(layer, layer.route, search) : [viewOfMiddleware(layer, search)],
  );
  return derive(router, { params, stack });
}

function viewOfMiddleware(layer: Layer, search: Search): Layer {
  const inner = routerOf(layer.handle);
  if (Array.isArray(inner?.stack) && inner.params) intercept(inner);
  if (layer.name !== "mounted_app") return layer;

  // The layer hides its application, whose routes are known only if the guard has been given it.
  const handle: Handler = (req, res, next) => {
    const known = search.routers.size;
    layer.handle(req, res, (error?: unknown) => {
      if (search.routers.size === known) search.isCertain = false;
      next(error);
    });
  };
  return derive(layer, { handle });
}

function viewOfRoute(layer: Layer, route: Route, search: Search): Layer[] {
  const handlersOf = (method: string) =>
    route.stack.filter((each) => (each.method ?? method) === method).map(({ handle }) => handle);
  const writers = search.methods.flatMap(handlersOf);
  if (writers.length === 0) return [];

  // The handlers of `app.all` are middleware if they pass the lookup on.
  const readers = handlersOf("get");
  const isForAll = route.methods._all ?? route.methods.trace;
  if (isForAll && !guarded.has(route) && writers.every((each) => readers.includes(each))) return [layer];

  const standIn = derive(route, { methods: { get: true } });
  standIns.add(standIn);
  const handle: Handler = (req, res, next) => {
    const lookups = guarded.get(route);
    if (lookups) return answer(lookups, search, req, res, next);
    const refuser = refused.get(req);
    if (refuser) return respond(refuser, true, req, res, next);

    search.isCertain = false;
    req.route = route;
    next();
  };
  return [derive(layer, { route: standIn, handle })];
}

function answer(lookups: Lookups, search: Search, ...[req, res, next]: Parameters<Handler>): void {
  const routers = routeOuterLookups(req);
  if (routers.every((router) => search.routers.has(router))) {
    return respond(lookups, search.isCertain, req, res, next);
  }

  // An outer application has routed this lookup as a read. Start again, because it may have a route for the write.
  for (const router of routers) search.routers.add(router);
  Object.assign(req, { url: req.originalUrl, baseUrl: "", route: undefined });
  routers[0]!.handle(req, res, next);
}

function respond(lookups: Lookups, isCertain: boolean, ...[req, res, next]: Parameters<Handler>): void {
  lookups
    .answer(req.headers, isCertain, req)
    .then((response) => sendResponse(res, response))
    .catch(next);
}

function derive<T extends object>(original: T, changes: Partial<T>): T {
  return Object.assign(Object.create(original) as T, changes);
}
