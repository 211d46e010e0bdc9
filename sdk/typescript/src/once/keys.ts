/** Idempotency keys that every process and SDK derives alike. */
import { canonicalJson } from "../common/fingerprint.js";
import { sha256 } from "../common/hash.js";

/** Returns the key of a slot. */
export function slotKey(action: string, slot: string): string {
  return derive(action, slot);
}

/** Returns the key of the operation that replaces a canceled one. */
export function successorKey(key: string, canceled: string): string {
  return derive(key, canceled);
}

function derive(...parts: string[]): string {
  return `once-${sha256(canonicalJson(parts))}`;
}
