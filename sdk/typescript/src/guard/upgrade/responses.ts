/** Stored responses that lack a header which the guard now adds. */
import type { Attempt } from "../write/attempt.js";

/** Returns whether a stored response without a resource may have the version of a row that its handler created. */
export function mayDescribeUnnamedRow(attempt: Attempt, headers: ReadonlyMap<string, string>): boolean {
  return Boolean(attempt.protection) && !attempt.versioned && headers.has("ringfence-version");
}
