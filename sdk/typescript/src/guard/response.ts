/** Responses to guarded writes. */
import { validateHeaderName, validateHeaderValue } from "node:http";
import { type Version, versionText } from "./preconditions.js";
import type { Rejection } from "./rejection.js";

/** The value that a handler returns. */
export interface WriteResult {
  /** 200 to 399. Default: 200, or 204 without a body. */
  status?: number;
  /** Sent as JSON, unless it is a `Uint8Array`. */
  body?: unknown;
  headers?: Record<string, string>;
  /** The resource's new version, for the `ETag`. */
  version?: Version;
  /** The names of the changed fields, for receipts and later `stale_version` errors. */
  changed?: string[];
}

/** A response that is ready to send. Header names are lowercase. */
export interface GuardResponse {
  status: number;
  headers: [string, string][];
  body: Buffer;
}

const RESULT_MEMBERS = ["status", "body", "headers", "version", "changed"];

/** Returns the headers of a response that represents one version of a resource. */
export function versionHeaders(version: Version): Record<string, string> {
  const text = versionText(version);
  return { etag: `"${text}"`, "ringfence-version": text, "cache-control": "no-transform" };
}

/** Validates and serializes a result. This precedes the commit, so that a stored response can be sent. */
export function encodeResult(result: WriteResult): GuardResponse {
  if (
    !result ||
    typeof result !== "object" ||
    Object.keys(result).some((name) => !RESULT_MEMBERS.includes(name))
  ) {
    throw new TypeError(`a guarded handler must return an object with only ${RESULT_MEMBERS.join(", ")}`);
  }
  const { body, version, status = body === undefined ? 204 : 200 } = result;
  if (!Number.isInteger(status) || status < 200 || status > 399) {
    throw new TypeError(`a guarded handler returned status ${status}; throw a Rejection to fail a write`);
  }
  const isBinary = body instanceof Uint8Array;
  const headers = new Map<string, string>();
  if (body !== undefined)
    headers.set("content-type", isBinary ? "application/octet-stream" : "application/json");
  const versioned = version === undefined ? {} : versionHeaders(version);
  for (const [name, value] of Object.entries({ ...versioned, ...result.headers })) {
    validateHeaderName(name);
    validateHeaderValue(name, value);
    headers.set(name.toLowerCase(), String(value));
  }
  return {
    status,
    headers: [...headers],
    body: isBinary ? Buffer.from(body) : Buffer.from(JSON.stringify(body) ?? ""),
  };
}

export function encodeRejection(rejection: Rejection, members: object = {}): GuardResponse {
  const problem: Record<string, unknown> = { ...rejection.toJSON(), ...members };
  const headers = Object.entries({ "content-type": "application/problem+json", "cache-control": "no-store" });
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
