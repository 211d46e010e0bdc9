/** The read positions in Hono's responses. */
import type { Env, Hono } from "hono";
import { POSITION_HEADER } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";
import { RESOURCE_HEADER } from "../common/replays.js";
import { encodeRejection } from "../common/response.js";
import { OUTCOME_HEADER, type ReadPositions } from "../protection/positions.js";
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

    const head = { method: request.method, url: request.url, headers: Object.fromEntries(request.headers) };
    if (!positions.isWanted(head)) return serve();
    arrived.add(request);
    return withPosition(positions, head, serve).finally(() => arrived.delete(request));
  };
}

async function withPosition(
  positions: ReadPositions,
  head: RequestHead,
  serve: () => Response | Promise<Response>,
): Promise<Response> {
  const positionFor = await positions.take(head);
  if (positionFor instanceof Rejection) {
    const { status, headers, body } = encodeRejection(positionFor);
    return new Response(new Uint8Array(body), { status, headers });
  }

  const original = await serve();
  const position = positionFor(original.status, original.headers.get(RESOURCE_HEADER));
  // The response of a guarded write must not advance its caller, and that of a WebSocket cannot be copied.
  if (!position || original.headers.has(OUTCOME_HEADER) || original.status < 200) return original;

  // The headers of a fetched response are immutable.
  const response = new Response(original.body, original);
  response.headers.set(POSITION_HEADER, position);
  return response;
}
