/** Strict parsing of query strings and URL-encoded forms. */
import { Rejection } from "../common/rejection.js";

/** Returns the values of each name. `URLSearchParams` would decode different invalid bytes alike. */
export function parseFields(encoded: string | Uint8Array): Map<string, string[]> {
  const fields = new Map<string, string[]>();
  try {
    const text =
      typeof encoded === "string" ? encoded : new TextDecoder("utf-8", { fatal: true }).decode(encoded);
    for (const pair of text.split("&").filter(Boolean)) {
      const [name = "", ...rest] = pair.split("=").map(decode);
      if (!fields.has(name)) fields.set(name, []);
      fields.get(name)?.push(rest.join("="));
    }
  } catch {
    throw new Rejection(
      "invalid_field",
      "a query parameter or form field is not valid UTF-8; encode it again",
    );
  }
  return fields;
}

/** Returns an object in which a field is a string, or an array if it was sent more than once. */
export function parseForm(bytes: Uint8Array): Record<string, unknown> {
  const fields = parseFields(bytes);
  if (fields.has("__proto__")) {
    throw new Rejection("unknown_field", "the form has a reserved field; rename it", { field: "__proto__" });
  }
  return Object.fromEntries(
    Array.from(fields, ([name, values]) => [name, values.length > 1 ? values : values[0]]),
  );
}

function decode(text: string): string {
  return text.replaceAll("+", " ").replace(/(%[\da-f]{2})+/gi, decodeURIComponent);
}
