/** The receipts that have fields. Each is one word, whose first field is its kind. */
import { unescape } from "node:querystring";

/** The resource, path and version of the conversation's own read. */
export const READ = "v";
/** The same for a read that the conversation knows only from a hold or from another agent. */
export const REPORTED = "u";
/** A path that was not found. */
export const GONE = "x";
/** A resource, and its versions before and after a conditional write. */
export const ADVANCE = "a";
/** The job, digest and tool of a reading call that only its own job can check. */
export const UNVERSIONED = "c";
/** The digest of a path, and the name of the tool that has read it. */
export const TOOL = "n";
/** The service and the read position of what a result shows, and the resource if the read was direct. */
export const POSITION = "p";
/** The position, resource and version of a direct read. */
export const DIRECT_VERSION = "d";
/** A job, a service and the oldest position there. Each result repeats it, in case others are trimmed. */
export const OLDEST = "o";
/** A job, a service and the conversation's writer ID there. Without fields, it ends the use of earlier IDs. */
export const WRITER = "i";
/** The path of a write, which outdates the reads of the paths above it. */
export const WRITTEN = "b";
/** The path of a write, its route's resource, and the resources that it has changed, joined by `=`. */
export const CHANGED = "m";
/** The path of a PUT that has passed although its read counted as outdated. */
export const SAVED = "e";
/** Starts a receipt without fields, which shows the state of a call that was not applied. */
export const TOLD = "t";

export function receiptOf(kind: string, ...fields: string[]): string {
  return [kind, ...fields.map((field) => encodeURIComponent(field).replaceAll("%2F", "/"))].join(",");
}

export function fieldsOf(receipt: string): [kind: string, string, string, string] {
  const [kind = "", first = "", second = "", third = ""] = receipt.split(",").map((each) => unescape(each));
  return [kind, first, second, third];
}
