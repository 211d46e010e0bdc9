/** Recognizes a `Lease` without its class, for the modules that the class itself imports. */
import type { Lease } from "../lease.js";

export const LEASE = Symbol("lease");

export function isLease(value: object): value is Lease {
  return LEASE in value;
}
