/** The stored form of a response, and the route that it belongs to. All guards share these rules. */
import { unescape } from "node:querystring";
import { sha256 } from "../../common/hash.js";
import type { Verdict } from "../database/verdict.js";
import { hasCredential } from "./credentials.js";
import { POSITION_HEADER } from "./headers.js";
import type { GuardResponse } from "./response.js";

/** Stored among the headers, but never sent. The fingerprint usually omits the route, so that clients can compute it. */
export const ROUTE_HEADER = "ringfence-route";

/** The fingerprint of the command's full form. It is stored in the same way, on routes that have short forms. */
export const COMMAND_HEADER = "ringfence-command";

/** Names the resource of a response's version. A protected route stores it, because it can be that of a new row. */
export const RESOURCE_HEADER = "ringfence-resource";

/** Lists the existing resources that a write has changed. */
export const CHANGED_HEADER = "ringfence-changed";

/** Lists the resources that a write has created. */
export const CREATED_HEADER = "ringfence-created";

/** Describes the undeclared headers that the handler has read. It is stored as the route is. */
export const READS_HEADER = "ringfence-reads";

/** Cookies, credentials and request IDs apply only to the first request. */
export const STORED_HEADERS = [
  "cache-control",
  "content-disposition",
  "content-encoding",
  "content-language",
  "content-location",
  "content-type",
  "etag",
  "last-modified",
  "link",
  "location",
  "preference-applied",
  "ringfence-version",
];

/** Takes the result of `routeName`. */
export function routeId(name: string): string {
  return sha256(name).slice(0, 16);
}

/** Names a route by its method and literal segments. A retry may move to another version of the API. */
export function routeName(method: string, path: string, params: string[]): string {
  const segments = segmentsOf(unescape(path.replace(/^\w+:\/\/[^/]*/, ""))).filter(
    (segment) => !/^(api|v\d+)?$/.test(segment),
  );
  for (const value of params.flatMap(segmentsOf)) {
    if (segments.includes(value)) segments.splice(segments.indexOf(value), 1);
  }
  return `${method} ${segments.join("/")}`;
}

function segmentsOf(text: string): string[] {
  return text.replace(/[A-Z]/g, (letter) => letter.toLowerCase()).split("/");
}

/** Returns whether a body must not be stored. An error issues no credential, but may name the field. */
export function isConfidential({ status, headers, body }: GuardResponse, ignoresNoStore = false): boolean {
  if (status >= 400 || body.length === 0) return false;
  const directives = headers.flatMap(([name, value]) => (name === "cache-control" ? value.split(",") : []));
  const isNoStore = directives.some((each) => each.trim().toLowerCase() === "no-store");
  return (isNoStore && !ignoresNoStore) || hasCredential(body);
}

export function storedHeaders(
  { headers }: GuardResponse,
  route?: string,
  command?: string,
): [string, string][] {
  const kept = headers.filter(([name]) =>
    [POSITION_HEADER, CHANGED_HEADER, ...STORED_HEADERS].includes(name),
  );
  if (route) kept.push([ROUTE_HEADER, route]);
  if (command) kept.push([COMMAND_HEADER, command]);
  return kept;
}

/** Removes the pairs that a guard of any language stores for its own use. */
export function sentHeaders(stored: [string, string][]): [string, string][] {
  const sent = [RESOURCE_HEADER, POSITION_HEADER, CHANGED_HEADER, CREATED_HEADER, ...STORED_HEADERS];
  return stored.filter(([name]) => !name.startsWith("ringfence-") || sent.includes(name));
}

/** Turns a replay into a refusal if the response is another route's, or if its handler has read other headers. */
export function checkReplay(
  verdict: Verdict,
  route: string | undefined,
  undeclared?: { matches(summary: string): boolean },
): Verdict {
  if (verdict.verdict !== "done") return verdict;
  const { headers, outcome, state } = verdict;
  const stored = new Map(headers);
  const isOtherRoute = (stored.get(ROUTE_HEADER) ?? route) !== route;
  if (outcome === "replayed" && (isOtherRoute || undeclared?.matches(stored.get(READS_HEADER) ?? "") === false)) {
    return { verdict: "refused", error: "fingerprint_conflict", state };
  }
  return verdict;
}
