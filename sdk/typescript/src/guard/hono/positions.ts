/** The read positions in Hono's responses. */
import type { Env, Hono } from "hono";
import { Rejection } from "../common/rejection.js";
import { RESOURCE_HEADER } from "../common/replays.js";
import { encodeRejection } from "../common/response.js";
import { addVary, changeHeaders, isRead } from "../protection/caching.js";
import type { ReadPositions } from "../protection/positions.js";
import type { RequestHead } from "../route/undeclared.js";

const arrived = new WeakSet<Request>();

/**
 * Wraps `fetch`, because middleware may load a row. Call this after `checkUndeclared`, whose wrapper must reach
 * Hono's router without a pause. Only the outermost of these wrappers makes one.
 */
export function carryPositions<E extends Env>(app: Hono<E>, positions: ReadPositions): void {
  const { fetch } = app;
  app.fetch = (request, ...rest) => {
    const serve = () => fetch(request, ...rest);
    if (!positions.isUsed || arrived.has(request)) return serve();

    const head = headOf(request);
    const isWanted = positions.isWanted(head);
    if (!isWanted && !isRead(head.method)) return serve();

    arrived.add(request);
    const tagged = taggedOf(request, rest[0]);
    const response = isWanted ? withPosition(positions, head, tagged, serve) : (async () => serve())();
    return response
      .then((original) => (isRead(head.method) ? withVary(original) : original))
      .finally(() => arrived.delete(request));
  };
}

export function headOf({ method, url, headers }: Request): RequestHead {
  return { method, url, headers: Object.fromEntries(headers) };
}

/** The server of Node.js has given its own request the tag. */
export function taggedOf(request: Request, env: unknown): object {
  return (env as { incoming?: object } | undefined)?.incoming ?? request;
}

async function withPosition(
  positions: ReadPositions,
  head: RequestHead,
  tagged: object,
  serve: () => Response | Promise<Response>,
): Promise<Response> {
  const arrival = await positions.take(head, tagged);
  if (arrival instanceof Rejection) {
    const { status, headers, body } = encodeRejection(arrival);
    return new Response(new Uint8Array(body), { status, headers });
  }

  const original = await serve();
  await arrival.finish(original.status, original.headers.get(RESOURCE_HEADER));
  return changeHeaders(original, (headers) => arrival.addTo(original.status, headers));
}

/** A copy would cost each person's read the server's fast path. */
function withVary(response: Response): Response {
  try {
    addVary(response.headers);
    return response;
  } catch {
    return changeHeaders(response, addVary);
  }
}
