/**
 * The check of undeclared routes in Express, and the tag of its requests.
 * Any middleware can authenticate, and any can serve the write, so the
 * check precedes each of them. Express has no public hook for that, but all of them run through one class.
 */
import type { IRouter, NextFunction, Request, Response } from "express";
import { debugGuard, warnAboutSetup } from "../common/diagnostics.js";
import { type Route, answerIfUndeclared, isGuarded, routerOf } from "./lookups.js";
import { sendResponse } from "../common/held.js";
import { ownerOf } from "../common/modules.js";
import { encodeRejection } from "../common/response.js";
import { withTag } from "../database/tags.js";
import { lookupMethods } from "../route/lookup.js";
import { RefusedLookups } from "../route/refused-lookups.js";
import { RequestTag } from "../route/request-tags.js";
import { pathOf, templateOf } from "../route/route.js";
import {
  NOT_SERVED,
  type RoutePattern,
  type UndeclaredRoutes,
  hasPassedEndpoint,
  isWrite,
  matchesRoute,
} from "../route/undeclared.js";

type Handler = (this: object, req: Request, res: Response, next?: NextFunction) => void;

/** A request in an application that has the check. */
interface Visit {
  app: IRouter;
  undeclared: UndeclaredRoutes;
  /** The URL within the application. */
  url: string;
}

/** The method's names in Express 5 and 4. */
const LAYER_METHODS = ["handleRequest", "handle_request"];

const declared = new WeakMap<IRouter, RoutePattern[]>();
const visits = new WeakMap<Request, Visit[]>();
const patched = new WeakSet<object>();

export function declareRoute(app: IRouter, method: string, path: string): void {
  declared.set(app, [...(declared.get(app) ?? []), { method, path: normalize(templateOf(path)) }]);
}

/** The application must already have a route. */
export function checkUndeclared(app: IRouter, undeclared: UndeclaredRoutes): void {
  if (!("listen" in app)) throw new TypeError(NOT_SERVED);
  patchLayers(routerOf(app as object)?.stack[0]);

  const entry = app as unknown as { handle: Handler };
  const { handle } = entry;
  entry.handle = (req, res, next) => {
    RequestTag.of(req, req, res).claim(undeclared, req);
    const outer = visits.get(req) ?? [];
    visits.set(req, [...outer, { app, undeclared, url: req.url }]);
    if (!next) {
      // An outer application could serve the write itself, so only the one that is served knows its fate.
      const [method] = lookupMethods(req.method, req.headers);
      const lookups = method && RefusedLookups.of(app).find(method, req.url);
      if (lookups) answerIfUndeclared(req, lookups);
      return handle.call(app, req, res);
    }

    warnAboutSetup(NOT_SERVED);
    handle.call(app, req, res, (error?: unknown) => {
      visits.set(req, outer);
      next(error);
    });
  };
}

function patchLayers(layer: object | undefined): void {
  const name = LAYER_METHODS.find((each) => ownerOf(layer, each));
  if (!name) {
    throw new TypeError(
      "this version of Express has no `Layer.handleRequest`; upgrade the ringfence package",
    );
  }
  const prototype = ownerOf(layer, name) as Record<string, Handler>;
  if (patched.has(prototype)) return;
  patched.add(prototype);
  debugGuard("patched Express's `Layer.%s`", name);

  const handle = prototype[name]!;
  prototype[name] = function (req, res, next) {
    const { method, originalUrl: url } = req;
    for (const visit of visits.get(req) ?? []) {
      // Express 4 gives the request its methods, which `agent` may use, in a layer of its own.
      if (!isWrite(method) || !req.app || leadsToGuard(this, req, visit)) continue;
      try {
        const rejection = visit.undeclared.check({ method, url, headers: req.headers }, req);
        if (rejection) return sendResponse(res, encodeRejection(rejection));
      } catch (error) {
        return next?.(error);
      }
    }
    // Each layer sets the tag again, because middleware can call `next` in another request's context.
    return withTag(RequestTag.find(req), () => handle.call(this, req, res, next));
  };
}

function leadsToGuard(layer: object, req: Request, { app, url }: Visit): boolean {
  if (hasPassedEndpoint(req)) return false;

  // Only the layers inside a route have a method. A route such as `/notes/archive` can hide a guarded `/notes/:id`.
  if ("method" in layer) {
    const route = req.route as Route;
    if (isGuarded(route)) return true;
    const isMiddleware = layer.method === undefined || route.methods.trace;
    if (!isMiddleware) return false;
  }
  const path = normalize(pathOf(url));
  return (declared.get(app) ?? []).some((route) => matchesRoute(route, req.method, path));
}

/** By default, Express ignores letter case and a final slash. */
function normalize(path: string): string {
  return path.toLowerCase().replace(/\/$/, "");
}
