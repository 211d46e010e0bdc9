/** Strict JSON parsing. */
import { Rejection } from "../common/rejection.js";

/** A brace, or a string and the colon that makes it a member name. */
const TOKEN = /[{}]|("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?/g;
const UTF8 = new TextDecoder("utf-8", { fatal: true });

/** Rejects invalid UTF-8 and duplicate members, which an approver and the service could read differently. */
export function parseJson(bytes: Uint8Array): unknown {
  let text: string, value: unknown;
  try {
    text = UTF8.decode(bytes);
    value = JSON.parse(text);
  } catch {
    throw new Rejection("malformed_json", "the body is not valid JSON; send one JSON value in UTF-8");
  }
  const objects: Set<string>[] = [];
  for (const [token, name, colon] of text.matchAll(TOKEN)) {
    if (token === "{") objects.push(new Set());
    if (token === "}") objects.pop();
    if (!name || !colon) continue;
    const field = JSON.parse(name) as string;
    if (objects.at(-1)?.has(field)) {
      throw new Rejection("duplicate_field", "the body has a duplicate field; send it only once", { field });
    }
    objects.at(-1)?.add(field);
  }
  return value;
}
