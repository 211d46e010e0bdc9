import { types } from "node:util";
import { InvalidRequest, messageOf } from "../common/errors.js";
import { className, isOpaque } from "../common/opaque.js";
import type { Problem } from "../common/types.js";

export type Query = Record<string, string | number | boolean | null | undefined>;

/** A template tag that escapes each value as one path segment. */
export function route(parts: TemplateStringsArray, ...values: string[]): string {
  return String.raw(parts, ...values.map(encodeURIComponent));
}

export function withQuery(path: string, query: Query): string {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) if (value != null) search.set(name, String(value));
  return search.size > 0 ? `${path}?${search.toString()}` : path;
}

/** Encodes an idempotency key as an RFC 9651 string. */
export function quoteKey(key: string): string {
  if (typeof key === "string" && /^[ -~]{1,255}$/.test(key)) return JSON.stringify(key);
  throw new InvalidRequest(
    "idempotency_key_invalid",
    "an idempotency key must have 1 to 255 printable ASCII characters",
  );
}

/** Returns an option's value if a header can carry it. */
export function checkHeader(name: string, value: string): string {
  if (typeof value === "string" && /^[ -~]*$/.test(value)) return value;
  throw new InvalidRequest("invalid_field", `\`${name}\` must be a string of printable ASCII characters`);
}

/** Serializes JSON, and rejects the values that `JSON.stringify` would silently drop, or turn into `null` or `{}`. */
export function toJson(value: unknown): string {
  try {
    return JSON.stringify(value, function (this: Record<string, unknown>, name, member: unknown) {
      const lost = describeLoss(member, this[name]);
      if (lost) throw new TypeError(`${name || "the value"} is ${lost}`);
      return member;
    });
  } catch (cause) {
    throw new InvalidRequest("invalid_field", `cannot encode as JSON: ${messageOf(cause)}`, { cause });
  }
}

/** `original` is the value before its `toJSON`. */
function describeLoss(value: unknown, original: unknown): string | undefined {
  if (typeof value === "number") return Number.isFinite(value) ? undefined : String(value);
  if (typeof value === "function" || typeof value === "symbol") return `a ${typeof value}`;
  if (value === null) return types.isDate(original) ? "an invalid Date" : undefined;
  if (typeof value !== "object" || !isOpaque(value) || types.isBoxedPrimitive(value)) return undefined;
  return `an instance of ${className(value)}, whose state is not in its public fields`;
}

/** Returns `undefined` if the text is not JSON. */
export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Returns `undefined` for an error that is not the cluster's, such as a proxy's. */
export function parseProblem(text: string): Problem | undefined {
  const body = parseJson(text) as Problem | null | undefined;
  return typeof body?.error === "string" && typeof body.category === "string" ? body : undefined;
}

/** Returns whether the identical request can succeed later or on another node. */
export function isTransient(problem: Problem): boolean {
  return problem.status === 429 || (problem.status === 503 && problem.resolver === "wait");
}

/** Returns undici's `origin` and `path`. A node behind a reverse proxy can have a path prefix. */
export function locate(base: string, path: string): { origin: string; path: string } {
  const slash = base.indexOf("/", "https://".length);
  return slash < 0
    ? { origin: base, path }
    : { origin: base.slice(0, slash), path: base.slice(slash) + path };
}
