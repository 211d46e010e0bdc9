/** An endpoint in Fastify. It wraps the handlers of its path, which a plugin may have added. */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { sendResponse } from "../common/held.js";
import type { Dispatcher } from "../endpoint/dispatcher.js";
import { ResponseWatch } from "../endpoint/streams.js";
import { withTag } from "../database/tags.js";
import { RequestTag } from "../route/request-tags.js";
import { rootOf, wrapHandlers } from "./patches.js";
import { send } from "./reply.js";
import { describeRequest } from "./request.js";

/** Call this after `checkUndeclared`, so that the endpoint decides first. */
export function wrapEndpoint(
  app: FastifyInstance,
  path: string,
  dispatcher: Dispatcher<FastifyRequest>,
): void {
  const withoutSlash = (url = "") => url.replace(/\/$/, "");
  wrapHandlers(rootOf(app), (handler) => (request, reply) => {
    const run = () => handler(request, reply);
    if (withoutSlash(request.routeOptions.url) !== withoutSlash(path)) return run();
    // A hook can call `done` in another request's context.
    return withTag(RequestTag.find(request), () =>
      dispatcher.isForAgent(request, request) ? serve(dispatcher, request, reply, run) : run(),
    );
  });
}

/** Fastify sends the handler's result as usual. For a write, it goes to the raw response, which the guard holds. */
function serve(
  dispatcher: Dispatcher<FastifyRequest>,
  request: FastifyRequest,
  reply: FastifyReply,
  handler: () => unknown,
): Promise<unknown> {
  const { promise: result, resolve, reject } = Promise.withResolvers<unknown>();
  const start = () => {
    try {
      const returned = handler();
      // A handler that returns nothing sends its reply later.
      if (returned !== undefined) resolve(returned);
    } catch (error) {
      reject(error);
    }
  };

  const watch = new ResponseWatch(reply.raw);
  const described = describeRequest(request, reply, {}, undefined, []);
  // A parser can leave the body to the handler, and so hide it.
  const isHidden = request.body === undefined && "transfer-encoding" in request.headers;
  const body = isHidden ? { parsed: undefined } : described.body;
  const runHeld = () => {
    // The guard must be able to read the response.
    for (const { headers } of [request, request.raw]) delete headers["accept-encoding"];
    return watch.run(start);
  };
  dispatcher
    .serve({ ...described, method: request.method, body, hasLookups: true }, request, runHeld)
    .then((response) => {
      watch.release();
      if (!response) start();
      else if (watch.hasRun) sendResponse(reply.raw, response);
      else void send(reply, response);
    })
    .catch(reject);
  return result;
}
