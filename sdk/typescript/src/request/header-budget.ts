/**
 * Keeps all of a write's `Ringfence-` headers within the 8 KiB that servers and proxies usually allow. The grant and
 * the statement are signed, so only the read positions can give way.
 */
import { CHECKED_READS, isVersion, READ_POSITION } from "./position-header.js";

const MAX_BYTES = 8192;
/** Beside many open transactions, only a version resolves a conflict, so the latest are dropped last. */
const KEPT_VERSIONS = 4;

/** Returns false if the header stays too long, because it has checked reads. */
export function fitHeaders(headers: Headers): boolean {
  const text = headers.get(READ_POSITION);
  if (!text) return true;
  let excess = -MAX_BYTES;
  headers.forEach(
    (value, name) => (excess += name.startsWith("ringfence-") ? name.length + value.length + 4 : 0),
  );
  if (excess <= 0) return true;

  const shortened = shorten(text, text.length - excess);
  if (shortened !== null) headers.set(READ_POSITION, shortened);
  return shortened !== null;
}

/**
 * Drops versions and then the oldest direct reads. Either can add a conflict, but never hide one. A checked read that
 * is dropped would hide one, so the result is then null.
 */
export function shorten(text: string, room: number): string | null {
  let items = text.split(",").map((item) => item.trim());
  const general = items.filter((item) => !item.includes("="));
  const isChecked = items.includes(CHECKED_READS);
  const fits = () => items.join(",").length <= room;
  const drop = (matches: (item: string) => boolean) => {
    if (!fits()) items = items.filter((item) => !matches(item));
  };

  // Two versions of a resource void each other, so they go together.
  for (const item of items.filter(isVersion).slice(0, isChecked ? undefined : -KEPT_VERSIONS))
    drop((each) => isVersion(each) && each.startsWith(`${item.split(";")[0]};`));
  if (isChecked) return fits() ? items.join(",") : null;

  for (const item of items.filter((each) => each.includes("=") && !each.includes(";"))) {
    const [name, position = ""] = item.split("=");
    // The resource then gets a general position, which must not be newer.
    if (general.some((each) => each.split(".")[0] === position.split(".")[0] && each <= position))
      drop((each) => each.startsWith(item) || each.startsWith(`${name};`));
  }
  return items.join(",");
}
