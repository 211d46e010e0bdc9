/** The versions of protected resources in Hono's responses. */
import type { Env, Hono } from "hono";
import type { ReadOptions } from "../route/position-options.js";
import type { RouteTable } from "../table.js";

/** Wraps `fetch`, because middleware that was added earlier may load the row. */
export function tagReads<E extends Env>(
  app: Hono<E>,
  table: Pick<RouteTable, "etag" | "addRead">,
  path: string,
  template: string | null,
  options: ReadOptions,
): void {
  const resourceOf = table.addRead(path, template, options);
  const { fetch } = app;
  app.fetch = (request, ...rest) => {
    const resource = resourceOf(request.method, request.url);
    if (!resource) return fetch(request, ...rest);
    return table.etag(resource).then(async (headers) => addOnSuccess(await fetch(request, ...rest), headers));
  };
}

function addOnSuccess(original: Response, headers: Record<string, string>): Response {
  if (!original.ok) return original;
  // The headers of a fetched response are immutable.
  const response = new Response(original.body, original);
  for (const [name, value] of Object.entries(headers)) {
    if (!response.headers.has(name)) response.headers.set(name, value);
  }
  return response;
}
