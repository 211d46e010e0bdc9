/** Conversion of names, such as file paths, to resource IDs. */
import { createHash } from "node:crypto";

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

/** Like {@link resourceId}, but keeps a final `/**`. */
export function scopeFromName(name: string): string {
  return name.endsWith("/**") ? `${resourceId(name.slice(0, -3))}/**` : resourceId(name);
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
