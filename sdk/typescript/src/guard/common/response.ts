/** Responses to guarded writes. */
import { validateHeaderName, validateHeaderValue } from "node:http";
import { POSITION_HEADER } from "./headers.js";
import { encodeBody, isBinary } from "./payload.js";
import { type Version, versionText } from "./preconditions.js";
import type { Rejection } from "./rejection.js";
import { CHANGED_HEADER, CREATED_HEADER, RESOURCE_HEADER, ROUTE_HEADER } from "./replays.js";

/** The value that a handler returns. */
export interface WriteResult {
  /** A status of 400 or more rolls the write back. Default: 200, or 204 without a body. */
  status?: number;
  /** Sent as JSON, unless it is bytes or a stream. A stream is read first, for up to 16 MiB and 5 s. */
  body?: unknown;
  /** Response headers. A replay has only the content headers, `Location` and the version. */
  headers?: Record<string, string>;
  /** Values of `Set-Cookie`. They are not replayed. */
  cookies?: string[];
  /** The resource's new version, for the `ETag`. */
  version?: Version;
  /** The names of the changed fields, for receipts and later `stale_version` errors. */
  changed?: string[];
}

/** The description of a response, or a `Response` of the Fetch API. */
export type HandlerResult = WriteResult | Response;

/** A response that is ready to send. */
export interface GuardResponse {
  /** The HTTP status. */
  status: number;
  /** Lowercase names and their values. Only `set-cookie` can occur more than once. */
  headers: [string, string][];
  /** The complete body. */
  body: Buffer;
}

const RESULT_MEMBERS = ["status", "body", "headers", "cookies", "version", "changed"];
const FRAMING_HEADERS = ["content-length", "transfer-encoding"];
const MAX_CHANGED_FIELDS = 64;

/** Returns the headers of a response that represents one version of a resource. An agent's job needs its ID too. */
export function versionHeaders(version: Version, resource: string | undefined): Record<string, string>;
export function versionHeaders(version: Version): Record<string, string>;
export function versionHeaders(version: Version, resource?: unknown): Record<string, string> {
  const text = versionText(version);
  const headers = { etag: `"${text}"`, "ringfence-version": text, "cache-control": "no-transform" };
  // `versions.map(versionHeaders)` passes an index.
  return typeof resource === "string" ? { ...headers, [RESOURCE_HEADER]: resource } : headers;
}

/** Replaces a response's version by that of a protected resource, which is `null` after its deletion. */
export function withVersion(
  response: GuardResponse,
  version: number | null,
  resource: string,
): GuardResponse {
  const headers = response.headers.filter(
    ([name]) => !["etag", "ringfence-version", RESOURCE_HEADER].includes(name),
  );
  headers.push([RESOURCE_HEADER, resource]);
  if (version !== null) headers.push(["etag", `"${version}"`], ["ringfence-version", String(version)]);
  return { ...response, headers };
}

/** Gives a successful write's response the read position from its admission, if there is one. */
export function withPosition(response: GuardResponse, position: string | undefined): GuardResponse {
  if (position === undefined || response.status >= 400) return response;
  const others = response.headers.filter(([name]) => name !== POSITION_HEADER);
  return { ...response, headers: [...others, [POSITION_HEADER, position]] };
}

/** Gives a response the lists of its write's changes, in place of those from a nested write. */
export function withChanges(response: GuardResponse, changed?: string, created?: string): GuardResponse {
  const headers = response.headers.filter(([name]) => name !== CHANGED_HEADER && name !== CREATED_HEADER);
  if (changed) headers.push([CHANGED_HEADER, changed]);
  if (created) headers.push([CREATED_HEADER, created]);
  return { ...response, headers };
}

/** Validates a handler's return value, and converts a `Response`. */
export function asResult(result: HandlerResult): WriteResult {
  if (isResponse(result)) {
    const { status, body, headers } = result;
    return { status, body: body ?? undefined, ...splitHeaders(headers) };
  }
  const isPlain = Object.prototype.toString.call(result) === "[object Object]";
  if (!isPlain || Object.keys(result).some((name) => !RESULT_MEMBERS.includes(name))) {
    throw new TypeError(
      `a guarded handler must return a Response, or an object with only ${RESULT_MEMBERS.join(", ")}`,
    );
  }
  return result;
}

/** `instanceof` is not reliable, because Hono's server replaces the global class. */
export function isResponse(value: unknown): value is Response {
  return Object.prototype.toString.call(value) === "[object Response]";
}

export function splitHeaders(pairs: Iterable<[string, string]>): Pick<WriteResult, "headers" | "cookies"> {
  const headers = new Map<string, string>();
  const cookies = [];
  for (const [name, value] of pairs) {
    if (name === "set-cookie") cookies.push(value);
    else headers.set(name, headers.has(name) ? `${headers.get(name)}, ${value}` : value);
  }
  return { headers: Object.fromEntries(headers), cookies };
}

/** Validates and serializes a result. This precedes the commit, so that a stored response can be sent. */
export async function encodeResult(result: WriteResult): Promise<GuardResponse> {
  const { body, version, cookies = [], status = body === undefined ? 204 : 200 } = result;
  if (!Number.isInteger(status) || status < 200 || status > 599) {
    throw new TypeError(`a guarded handler returned status ${status}; use one from 200 to 599`);
  }
  const headers = new Map<string, string>();
  if (body !== undefined)
    headers.set("content-type", isBinary(body) ? "application/octet-stream" : "application/json");
  // The version of a write that is rolled back never exists.
  const versioned = version === undefined || status >= 400 ? {} : versionHeaders(version);
  for (const [name, value] of Object.entries({ ...versioned, ...result.headers })) {
    validateHeaderName(name);
    validateHeaderValue(name, value);
    headers.set(name.toLowerCase(), String(value));
  }
  for (const cookie of cookies) validateHeaderValue("set-cookie", cookie);
  for (const name of [...FRAMING_HEADERS, ROUTE_HEADER]) headers.delete(name);
  return {
    status,
    headers: [...headers, ...cookies.map((cookie): [string, string] => ["set-cookie", cookie])],
    body: await encodeBody(body),
  };
}

/** Returns the names of the changed fields, limited to the number that is stored. */
export function changedFields({ changed = [] }: WriteResult): string[] {
  return changed.slice(0, MAX_CHANGED_FIELDS).map(String);
}

/** Returns the response for a rejection, for example to send it from a route that is not guarded. */
export function encodeRejection(rejection: Rejection, members: object = {}): GuardResponse {
  const problem: Record<string, unknown> = { ...rejection.toJSON(), ...members };
  const headers = Object.entries({ "content-type": "application/problem+json", "cache-control": "no-store" });
  headers.push(...rejection.headers);
  if (rejection.status === 401) headers.push(["www-authenticate", "Ringfence-Grant"]);
  if (typeof problem.retry_after_ms === "number") {
    headers.push(["retry-after", String(Math.ceil(problem.retry_after_ms / 1000))]);
  }
  return { status: rejection.status, headers, body: Buffer.from(JSON.stringify(problem)) };
}

export function withOutcome(
  response: GuardResponse,
  outcome: "created" | "replayed" | "reused" | "previewed",
): GuardResponse {
  const added = { "ringfence-outcome": outcome, "idempotency-replayed": String(outcome === "replayed") };
  return { ...response, headers: [...response.headers, ...Object.entries(added)] };
}
