/** Ordinary Express handlers on protected tables. */
import type { IRouter, Request, RequestHandler, Response } from "express";
import { HandlerMisuse, PASSED_ON, sendResponse } from "../common/held.js";
import { type WriteResult, encodeRejection } from "../common/response.js";
import { beforeHeaders } from "../protection/caching.js";
import { addVersion, readEtag } from "../protection/etags.js";
import type { ReadPositions } from "../protection/positions.js";
import type { ReadOptions } from "../route/position-options.js";
import type { RouteTable } from "../table.js";

const NOT_OUTERMOST =
  "`etag` must read the version before any middleware runs; give `guardRoutes` the application that you serve";
const NOT_OUTERMOST_FOR_POSITIONS =
  "a read position must be taken before any middleware runs; give `guardRoutes` the application that you serve";

type Method = (...parameters: unknown[]) => unknown;
type Application = { handle: (req: Request, res: Response, next?: unknown) => void };

/** Runs a handler until it has both returned and responded. The response must be held. */
export async function runOrdinary(handler: RequestHandler, req: Request): Promise<WriteResult> {
  const { next } = req;
  const res = req.res!;
  const responded = new Promise<void>((resolve, reject) => {
    const end = res.end.bind(res) as Method;
    res.end = (...parameters: unknown[]) => (resolve(), end(...parameters), res);
    req.next = (error?: unknown) =>
      reject(
        error && typeof error === "object"
          ? (error as Error)
          : new HandlerMisuse(PASSED_ON, { cause: error }),
      );
  });
  try {
    await Promise.all([responded, (async () => await handler(req, res, req.next!))()]);
    return {};
  } finally {
    req.next = next;
  }
}

export function tagReads(
  root: IRouter,
  table: RouteTable<Request>,
  path: string,
  template: string | null,
  options: ReadOptions,
): void {
  if (!("listen" in root)) throw new TypeError(NOT_OUTERMOST);
  const resourceOf = table.addRead(path, template, options);
  const app = root as unknown as Application;
  const { handle } = app;

  app.handle = (req, res, next) => {
    const serve = () => handle.call(app, req, res, next);
    const resource = resourceOf(req.method, req.url);
    if (!resource) return serve();
    if (next) {
      table.guard.engine.warnOnce(NOT_OUTERMOST);
      return serve();
    }
    void readEtag(table.guard.engine, resource, table.positions.begin(req, req)).then((version) => {
      addOnSuccess(res, version, () => table.guard.accounts.getsVersion(req.headers, req));
      serve();
    });
  };
}

export function carryPositions(root: IRouter, positions: ReadPositions): void {
  if (!("listen" in root)) throw new TypeError(NOT_OUTERMOST_FOR_POSITIONS);
  const app = root as unknown as Application;
  const { handle } = app;

  app.handle = (req, res, next) => {
    const serve = () => handle.call(app, req, res, next);
    // A mounted application sees no arrivals, so its writes with `positions` fail with the remedy.
    if (next || !positions.arrive(req, res)) return serve();
    void positions
      .addTo(res, req)
      .then((rejection) => (rejection ? sendResponse(res, encodeRejection(rejection)) : serve()));
  };
}

/** If the ETag were set earlier, Express would respond with 304 although content outside the resource has changed. */
function addOnSuccess(res: Response, version: Record<string, string>, isAgent: () => boolean): void {
  beforeHeaders(res, (status, headers) => {
    // Express gives every body a weak ETag. A browser's cache needs it, but it never satisfies `If-Match`.
    const isWeak = String(headers.get("etag")).startsWith("W/");
    if (isWeak && status < 300 && version.etag && isAgent()) headers.delete("etag");
    addVersion(status, headers, version, isAgent);
  });
}
