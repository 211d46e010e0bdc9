/** The request and the response of a guarded Hono handler. */
import { ServerResponse } from "node:http";
import type { Context } from "hono";
import { addedHeaders, merge } from "../common/held.js";
import type { GuardResponse, HandlerResult, WriteResult } from "../common/response.js";
import { type BodyOptions, type RequestBody, readBytes } from "../route/body.js";
import type { GuardRequest } from "../route/request.js";
import { watchHeaders } from "./headers.js";
import { hasLookups } from "./lookups.js";

const WITHOUT_BODY = [204, 205, 304];

export function describe(c: Context, options: BodyOptions, wildcard: string | undefined): GuardRequest {
  const params: GuardRequest["params"] = c.req.param();
  if (wildcard) params[wildcard] = c.req.param(wildcard)?.split("/");
  const valid = (target: string) => c.req.valid(target as never) as object | undefined;
  const { outgoing } = (c.env ?? {}) as { outgoing?: unknown };
  return {
    url: c.req.url.replace(/^\w+:\/\/[^/]*/, ""),
    headers: c.req.header(),
    params,
    hasLookups: hasLookups(c),
    watchHeaders: (names, note) => watchHeaders(c, names, note),
    body: () => receive(c, options),
    declared: {
      headers: valid("header"),
      cookies: valid("cookie"),
      query: Object.keys(valid("query") ?? {}),
    },
    response: outgoing instanceof ServerResponse ? outgoing : undefined,
  };
}

/** Leaves the body in Hono's cache, from which the handler can read it again. */
export async function receive({ req }: Context, options: BodyOptions): Promise<RequestBody> {
  const cache = req.bodyCache as Record<string, unknown>;
  const cached = Object.keys(cache);
  if (cached.length === 0) {
    if (req.raw.bodyUsed) return { parsed: undefined };
    const bytes = await readBytes(req.raw.body, options);
    cache.arrayBuffer = Promise.resolve(new Uint8Array(bytes).buffer);
    return bytes;
  }
  // From parsed form data, Hono would rebuild a multipart body with a random boundary.
  if (cached[0] !== "formData") return Buffer.from(await req.arrayBuffer());
  if (!options.form) return { parsed: options.rawBody ? undefined : null };
  return Buffer.from(new URLSearchParams([...(await req.formData())] as [string, string][]).toString());
}

/** Moves the status and headers that a handler sets on the context into its result, which may be rolled back. */
export async function hold(c: Context, handler: () => Promise<HandlerResult>): Promise<WriteResult> {
  const before = new Headers(c.res.headers);
  const { status } = c.newResponse(null);
  try {
    const returned = await handler();
    const staged = c.finalized ? c.res : c.newResponse(null);
    return merge(returned === c.res ? undefined : returned, {
      status: staged.status === status ? undefined : staged.status,
      headers: addedHeaders(valuesOf(before), valuesOf(staged.headers)),
      sent: c.finalized ? { status: staged.status, body: staged.body ?? undefined } : undefined,
    });
  } finally {
    c.status(status as 200);
    // Assigning a response merges the previous one's headers into it, unless there is none.
    c.res = undefined;
    c.res = new Response(null, { headers: before });
    c.finalized = false;
  }
}

function valuesOf(headers: Headers): Record<string, string | string[]> {
  return { ...Object.fromEntries(headers), "set-cookie": headers.getSetCookie() };
}

export function respond(c: Context, { status, headers, body }: GuardResponse): Response {
  const cookies = c.res.headers.getSetCookie();
  for (const [name, value] of headers) {
    if (name !== "set-cookie") c.header(name, value);
    else if (!cookies.includes(value)) c.header(name, value, { append: true });
  }
  const isEmpty = body.length === 0 || WITHOUT_BODY.includes(status);
  return c.newResponse(isEmpty ? null : new Uint8Array(body), status as 200);
}
