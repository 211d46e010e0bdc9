/** The secrets of a command before 0.2.0. Stored records and open approvals can have that form. */
import { canonicalJson } from "../../common/fingerprint.js";
import { sha256 } from "../../common/hash.js";

const DIGESTED_NAME = /authorization|cookie|api[-_]?key|token|secret|password/i;

/** Returns the earlier form of an input that the guard adds. One without a name is always a secret. */
export function digested(value: unknown, name?: string): unknown {
  if (name !== undefined && (value === null || !DIGESTED_NAME.test(name))) return value;
  return `sha256:${sha256(typeof value === "string" ? value : JSON.stringify(JSON.parse(canonicalJson(value))))}`;
}
