/** The versions of protected resources in the responses to reads. */
import { unescape } from "node:querystring";
import { RESOURCE_HEADER } from "../common/replays.js";
import { pathOf, patternOf, validResourceOf, wrongPath } from "../route/route.js";
import type { Engine } from "../write/engine.js";
import { type ResponseHeaders, addVary, forbidStoring } from "./caching.js";
import { type DirectRead, readVersion } from "./reads.js";

/**
 * Returns no headers if the resource is absent, or if its version cannot be read. The read is served anyway.
 * If the request is a `direct` read of the resource, the version comes with its position.
 */
export async function readEtag(
  engine: Engine,
  resource: string,
  direct?: DirectRead,
): Promise<Record<string, string>> {
  try {
    const isSame = direct?.engine === engine && direct.resource === resource;
    const { version } = await (isSame ? direct.start : readVersion(engine, resource));
    if (version === null) return {};
    return { etag: `"${version}"`, "ringfence-version": String(version), [RESOURCE_HEADER]: resource };
  } catch (error) {
    engine.report(`failed to read the version of ${resource}, so the response has none`, error);
    return {};
  }
}

/** Completes the response to a read with the result of `readEtag`. The application's own headers stay. */
export function addVersion(
  status: number,
  headers: ResponseHeaders,
  version: Record<string, string>,
  isAgent: () => boolean,
): void {
  addVary(headers);
  if (status >= 300 || !version.etag || !isAgent()) return;
  for (const [name, value] of Object.entries(version))
    if (headers.get(name) == null) headers.set(name, value);
  forbidStoring(headers);
}

/**
 * Returns a function that gives the resource that a request reads, if it has this path. The framework's router
 * cannot be asked, because the version must be read before any middleware can load the row.
 */
export function matchReads(
  path: string,
  resource: string,
): (method?: string, url?: string) => string | undefined {
  const problem = wrongPath(path, resource);
  if (problem) throw new TypeError(`GET ${path}: ${problem}`);
  const pattern = patternOf(path);

  return (method, url = "") => {
    if (method !== "GET" && method !== "HEAD") return undefined;
    const match = pattern.exec(pathOf(url));
    if (!match) return undefined;

    const params = Object.entries(match.groups ?? {}).map(
      ([name, value]) => [name, value.split("/").map((segment) => unescape(segment))] as const,
    );
    return validResourceOf(Object.fromEntries(params), { resource, escape: true });
  };
}
