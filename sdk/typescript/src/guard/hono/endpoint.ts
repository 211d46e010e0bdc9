/** An endpoint in Hono. It is middleware, and the handlers after it serve the request. */
import type { Context, Env, MiddlewareHandler } from "hono";
import type { Dispatcher } from "../endpoint/dispatcher.js";
import { withDeadline } from "../endpoint/streams.js";
import { isRead } from "../protection/caching.js";
import type { BodyOptions, RequestBody } from "../route/body.js";
import { describe, hold, receive, respond } from "./exchange.js";

export function serveEndpoint<E extends Env>(
  dispatcher: Dispatcher<Context<E>>,
  options: BodyOptions,
): MiddlewareHandler<E> {
  return async (c, next) => {
    const { method } = c.req;
    if (!dispatcher.isForAgent({ method, headers: c.req.header() }, c)) return next();

    // The handler of a write must finish even if the connection is lost, because the agent's retry needs its result.
    const { signal } = c.req.raw;
    const reading = new AbortController();
    const body = () => peek(c, options, reading.signal);
    const handler = async () => {
      // The guard must be able to read the response.
      c.req.raw.headers.delete("accept-encoding");
      await next();
      if (c.res.body) c.res = new Response(await withDeadline(c.res.arrayBuffer()), c.res);
      return c.res;
    };
    const response = await dispatcher.serve({ ...describe(c, options, undefined), method, body }, c, () =>
      hold(c, handler),
    );
    if (response) return respond(c, response);

    if (signal.aborted) reading.abort();
    else signal.addEventListener("abort", () => reading.abort(), { once: true });
    return next();
  };
}

/** Replaces the raw request by an unread copy, because a mounted application does not use Hono's cache. */
async function peek(c: Context, options: BodyOptions, signal: AbortSignal): Promise<RequestBody> {
  const { url, method, headers } = c.req.raw;
  if (isRead(method)) return undefined;
  const body = await receive(c, options);
  if (body instanceof Uint8Array) {
    const copy = body.length > 0 ? new Uint8Array(body) : null;
    c.req.raw = new Request(url, { method, headers: [...headers], body: copy, signal });
  }
  return body;
}
