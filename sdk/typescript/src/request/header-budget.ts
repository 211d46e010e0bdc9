/**
 * Keeps all of a write's `Ringfence-` headers within the 8 KiB that servers and proxies usually allow. The grant and
 * the statement are signed, so only the read positions can give way.
 */
import { READ_POSITION } from "./position-header.js";

const MAX_BYTES = 8192;
/** Beside many open transactions, only a version resolves a conflict, so the latest are dropped last. */
const KEPT_VERSIONS = 4;

export function fitHeaders(headers: Headers): void {
  const text = headers.get(READ_POSITION);
  if (!text) return;
  let excess = -MAX_BYTES;
  headers.forEach((value, name) => (excess += name.startsWith("ringfence-") ? name.length + value.length + 4 : 0));
  if (excess > 0) headers.set(READ_POSITION, shorten(text, text.length - excess));
}

/** Drops versions and then the oldest direct reads. Either can add a conflict, but never hide one. */
export function shorten(text: string, room: number): string {
  let items = text.split(",").map((item) => item.trim());
  const general = items.filter((item) => !item.includes("="));
  const drop = (...prefixes: string[]) => {
    if (items.join(",").length > room) items = items.filter((item) => !prefixes.some((each) => item.startsWith(each)));
  };

  // Two versions of a resource void each other, so they go together.
  for (const item of items.filter((each) => each.includes(";")).slice(0, -KEPT_VERSIONS)) drop(`${item.split(";")[0]};`);
  for (const item of items.filter((each) => each.includes("=") && !each.includes(";"))) {
    const [name, position = ""] = item.split("=");
    // The resource then gets a general position, which must not be newer.
    if (general.some((each) => each.split(".")[0] === position.split(".")[0] && each <= position)) drop(item, `${name};`);
  }
  return items.join(",");
}
