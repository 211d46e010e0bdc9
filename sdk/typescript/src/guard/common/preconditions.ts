/** Versions, and the headers that state which version a write expects (RFC 9110 §13). */
import { type RequestHeaders, header } from "./headers.js";
import { Rejection } from "./rejection.js";

/** A change counter that starts at 1. `pg` returns a `bigint` column as a string. */
export type Version = string | number | bigint;

export interface Expected {
  /** The header as sent, or `undefined` if the resource must not exist. */
  etag?: string;
  versions: string[];
}

const TAG = /(W\/)?"([!#-~\x80-\xff]*)"/g;
const TAG_LIST = new RegExp(`^[ \\t,]*${TAG.source}([ \\t]*,[ \\t,]*${TAG.source})*[ \\t,]*$`);

export function versionText(version: Version): string {
  const text = String(version);
  if (!isVersion(text)) throw new TypeError(`a version must be an integer from 1 to 2^63 − 1, found ${text}`);
  return text;
}

/** The only 428 that a read of the resource can remedy. */
export class MissingVersion extends Rejection {
  constructor() {
    super(
      "precondition_required",
      "the version is missing; send the resource's ETag in `If-Match`, or `If-None-Match: *` to create it",
    );
  }
}

export function hasPrecondition(headers: RequestHeaders): boolean {
  return ["If-Match", "If-None-Match", "Ringfence-If-Version"].some(
    (name) => header(headers, name) !== undefined,
  );
}

/** Returns `undefined` unless the headers name a version or require the resource to be absent. */
export function parseExpected(headers: RequestHeaders): Expected | undefined {
  // `Ringfence-If-Version` overrides `If-Match`, which a proxy may have rewritten.
  const override = header(headers, "Ringfence-If-Version")?.replace(/^\d+$/, '"$&"');
  const etag = override ?? header(headers, "If-Match");
  const wanted = parseTags(override === undefined ? "If-Match" : "Ringfence-If-Version", etag);
  const excluded = parseTags("If-None-Match", header(headers, "If-None-Match"));
  if (wanted === "*") return undefined;
  if (excluded === "*") return { etag, versions: [] };
  if (wanted === undefined) return undefined;
  const skipped = new Set(excluded?.map((tag) => tag.text));
  const usable = wanted.filter(({ weak, text }) => !weak && isVersion(text) && !skipped.has(text));
  return { etag, versions: usable.map((tag) => tag.text) };
}

function parseTags(name: string, value: string | undefined) {
  if (value === undefined || value === "*") return value;
  if (!TAG_LIST.test(value)) {
    throw new Rejection("invalid_precondition", `\`${name}\` must be \`*\` or quoted ETags, such as "41"`);
  }
  return Array.from(value.matchAll(TAG), ([, weak, text = ""]) => ({ weak: weak !== undefined, text }));
}

function isVersion(text: string): boolean {
  return /^[1-9]\d{0,18}$/.test(text) && BigInt(text) < 2n ** 63n;
}
