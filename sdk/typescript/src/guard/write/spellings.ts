/** Resource IDs that can name one row, such as `note/7` and `note/07`. */

const UUID = /(?<![\da-f])(?:[\da-f]{4}-?){7}[\da-f]{4}(?![\da-f])/g;
/** Escaped white space and braces, which PostgreSQL ignores around a number or a UUID. */
const PADDING = /~(20|0[9a-d]|7[bd])/g;

/**
 * Returns the same text for the spellings of a number or a UUID, and for every letter case. Only the handler
 * knows the key's type, so equal results may still name two rows. They may delay a write, but never identify one.
 */
export function foldSpelling(resource: string): string {
  return resource.toLowerCase().replace(PADDING, "").split("/").map(foldSegment).join("/");
}

function foldSegment(segment: string): string {
  if (/^([a-z]+|[1-9]\d*)$/.test(segment)) return segment;
  const text = segment.replace(UUID, (uuid) => uuid.replaceAll("-", "")).replace(/(?<=\w)_(?=\d)/g, "");
  if (/^([+-]?\d+|0x[\da-f]+)$/.test(text)) return String(BigInt(text));
  if (Number.isFinite(Number(text))) return String(Number(text));
  return text.replace(/(?<!\d)\+?0*(?=\d)/g, "");
}

const USUAL = /^(0|-?[1-9]\d*|[\da-f]{32}|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})$/;
const INTEGER = /^[+-]?(\d[\d_]*(\.0*)?|[\d.]+e[+-]?\d+|0x0*[\da-f]{1,16}|0o[0-7]+|0b[01]+)$/i;

/** Returns whether a key is an integer or UUID that a typed parameter would have spelled differently. */
export function isUnusual(key: string): boolean {
  const text = key.trim();
  const digits = text.replace(/^(urn:)?(uuid:)?/i, "").replace(/[-{}]/g, "");
  return !USUAL.test(key) && (INTEGER.test(text) || /^[\da-f]{32}$/i.test(digits));
}
