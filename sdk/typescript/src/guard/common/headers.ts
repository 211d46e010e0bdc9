/** The `Idempotency-Key`, `Ringfence-Preview` and `Ringfence-Read-Position` headers. */
import { Rejection } from "./rejection.js";

/** Request headers with lowercase names, as in `node:http`. */
export type RequestHeaders = Record<string, string | string[] | undefined>;

export const POSITION_HEADER = "ringfence-read-position";

const KEY = /^(?:"((?:[ !#-[\]-~]|\\["\\]){1,255})"|([\w.:-]{1,255}))$/;

/** Joins repeated headers, so that a second value is never ignored. */
export function header(headers: RequestHeaders, name: string): string | undefined {
  const value = headers[name.toLowerCase()];
  return Array.isArray(value) ? value.join(", ") : value;
}

export function parseKey(headers: RequestHeaders): string | undefined {
  const value = header(headers, "Idempotency-Key");
  if (value === undefined) return undefined;
  const match = KEY.exec(value);
  if (!match) {
    throw new Rejection(
      "idempotency_key_invalid",
      "`Idempotency-Key` must have 1 to 255 characters: quoted printable ASCII, or `A-Z a-z 0-9 . _ : -`",
    );
  }
  return match[1]?.replace(/\\(.)/g, "$1") ?? match[2];
}

/** Returns the reason why a key may collide with that of another action, if any. */
export function keyWarning(key: string): string | undefined {
  if (/^(\d{4}-\d\d-\d\d|\d{10}$|\d{13}$)/.test(key)) return "time";
  if (key.includes(" ")) return "prose";
  if (/^(call_|toolu_|tooluse_|chatcmpl-)/.test(key)) return "call_id";
  if (!/\d/.test(key)) return "name";
  return new Set(key).size < 8 ? "short" : undefined;
}

/** Parses the header strictly, so that a typo cannot turn a preview into a write. */
export function parsePreview(headers: RequestHeaders): boolean {
  const value = header(headers, "Ringfence-Preview") ?? "false";
  if (value !== "true" && value !== "false") {
    throw new Rejection("invalid_precondition", "`Ringfence-Preview` must be `true` or `false`");
  }
  return value === "true";
}
