/** The versions of protected resources in Hono's responses. */
import type { Env, Hono } from "hono";
import { changeHeaders } from "../protection/caching.js";
import { addVersion, readEtag } from "../protection/etags.js";
import type { ReadOptions } from "../route/position-options.js";
import type { RouteTable } from "../table.js";
import { headOf, taggedOf } from "./positions.js";
import { contextOf } from "./undeclared.js";

/** Wraps `fetch`, because middleware that was added earlier may load the row. */
export function tagReads<E extends Env>(
  app: Hono<E>,
  table: Pick<RouteTable, "guard" | "addRead" | "positions">,
  path: string,
  template: string | null,
  options: ReadOptions,
): void {
  const resourceOf = table.addRead(path, template, options);
  const { fetch } = app;
  app.fetch = (request, ...rest) => {
    const resource = resourceOf(request.method, request.url);
    if (!resource) return fetch(request, ...rest);

    const { engine, accounts } = table.guard;
    const head = headOf(request);
    const isAgent = () => accounts.getsVersion(head.headers, contextOf(request));
    return readEtag(engine, resource, table.positions.begin(head, taggedOf(request, rest[0]))).then(
      async (version) => {
        const response = await fetch(request, ...rest);
        return changeHeaders(response, (headers) => addVersion(response.status, headers, version, isAgent));
      },
    );
  };
}
