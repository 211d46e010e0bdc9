/** Conversion of names, such as file paths, to resource IDs. */
import { createHash } from "node:crypto";
import { posix } from "node:path";

const MAX_ID_BYTES = 512;
const MAX_SEGMENTS = 16;
const MAX_SEGMENT_BYTES = 128;
const HASH_DIGITS = 32;
const SEGMENT = /^(?!\.\.?$)[\w.~:@+-]{1,128}$/;

/** Returns whether the text is a valid resource ID as it stands. */
export function isResourceId(text: string): boolean {
  const segments = text.split("/");
  return (
    text.length <= MAX_ID_BYTES &&
    segments.length <= MAX_SEGMENTS &&
    segments.every((segment) => SEGMENT.test(segment))
  );
}

/**
 * Escapes a name: `docs/Release Notes.md` becomes `docs/Release~20Notes.md`. Convert a name only once, because
 * `~` is itself escaped. Throws a `RangeError` if the name is empty, too long or not valid Unicode.
 */
export function resourceId(name: string): string {
  if (/\p{Surrogate}/u.test(name))
    throw new RangeError("the name has an unpaired surrogate; use valid Unicode");
  const segments = name
    .replace(/^(\.\/)*\/*/, "")
    .normalize("NFC")
    .split("/");
  while (segments.at(-1) === "") segments.pop();
  const id = segments.map(escapeSegment).join("/");
  if (!isResourceId(id)) {
    throw new RangeError(
      `an escaped name must have 1 to ${MAX_SEGMENTS} segments and at most ${MAX_ID_BYTES} bytes, ` +
        `but has ${segments.length} and ${id.length}`,
    );
  }
  return id;
}

/**
 * Like {@link resourceId}, but keeps a final `/**`. Throws a `RangeError` for any other `*`, because a pattern would
 * cover none of the files that it matches.
 */
export function scopeFromName(name: string): string {
  const stem = name.replace(/\/\*\*$/, "");
  if (stem.includes("*")) {
    throw new RangeError(
      `${JSON.stringify(name)} is a pattern, but only a final \`/**\` is a wildcard; ${subtreeAdvice(name)}, ` +
        "or `resourceId` if the `*` is part of the name",
    );
  }
  return resourceId(stem) + name.slice(stem.length);
}

function subtreeAdvice(pattern: string): string {
  const written = pattern.slice(0, Math.max(0, pattern.lastIndexOf("/", pattern.indexOf("*"))));
  const parent = written.includes("://") ? written : posix.normalize(written).replace(/^\/|\/$/g, "");
  if (parent === "" || parent === ".") return 'use the prefix of your resources, as in "shop/**"';
  return `use ${JSON.stringify(`${parent}/**`)}, which covers it`;
}

function escapeSegment(segment: string): string {
  if (segment === "") return "~";
  const escaped = segment.replace(/^\.\.?$|[^\w.:@+-]+/g, (text) =>
    Buffer.from(text).toString("hex").replace(/../g, "~$&"),
  );
  if (escaped.length <= MAX_SEGMENT_BYTES) return escaped;
  const suffix = `~~${createHash("sha256").update(escaped).digest("hex").slice(0, HASH_DIGITS)}`;
  return escaped.slice(0, MAX_SEGMENT_BYTES - suffix.length) + suffix;
}
