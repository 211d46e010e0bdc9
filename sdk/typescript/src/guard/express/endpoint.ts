/** An endpoint in Express. It is middleware, and the handlers after it serve the request. */
import type { Request, RequestHandler } from "express";
import { sendResponse } from "../common/held.js";
import type { Dispatcher } from "../endpoint/dispatcher.js";
import { ResponseWatch, peekBody } from "../endpoint/streams.js";
import type { RequestBody } from "../route/body.js";
import { routeOuterLookups } from "./lookups.js";
import { hiddenParameters } from "./mounts.js";

export function serveEndpoint(
  dispatcher: Dispatcher<Request>,
  prefix: string,
  limit: number,
): RequestHandler {
  return (req, res, next) => {
    if (!dispatcher.isForAgent(req, req)) return next();

    routeOuterLookups(req);
    const { method, originalUrl: url, headers, params } = req;
    const hiddenParams = hiddenParameters(req, prefix);
    const body = () => receive(req, limit);
    const watch = new ResponseWatch(res);
    const handler = () => {
      // The guard must be able to read the response.
      delete headers["accept-encoding"];
      return watch.run(next);
    };
    dispatcher
      .serve(
        { method, url, headers, params, hiddenParams, body, response: res, hasLookups: true },
        req,
        handler,
      )
      .then((response) => {
        watch.release();
        return response ? sendResponse(res, response) : next();
      })
      .catch(next);
  };
}

/** Reads the bytes, or takes the result of a body parser that ran earlier. */
async function receive(req: Request, limit: number): Promise<RequestBody> {
  if (!("transfer-encoding" in req.headers || Number(req.headers["content-length"]) > 0)) return undefined;
  if (req.readableEnded) return Buffer.isBuffer(req.body) ? req.body : { parsed: req.body as unknown };
  return peekBody(req, limit);
}
