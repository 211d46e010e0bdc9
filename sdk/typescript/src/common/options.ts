import { InvalidRequest } from "./errors.js";
import type { Mode, WriteSetEntry } from "./types.js";

/** An entry of a write set. The default mode is `exclusive`. */
export type Scope = string | { scope: string; mode?: Mode; actions?: readonly string[] };
/** A write set: one entry, or several that are granted atomically. */
export type Scopes = Scope | readonly Scope[];

export function writeSet(scopes: Scopes): WriteSetEntry[] {
  return [scopes]
    .flat()
    .map((entry) =>
      typeof entry === "string"
        ? { scope: entry, mode: "exclusive" }
        : { ...entry, mode: entry.mode ?? "exclusive" },
    );
}

/** Rejects the options left after destructuring, so that JavaScript callers notice `ttl` for `ttlMs`. */
export function rejectUnknown(rest: Record<string, never>): void {
  const [name] = Object.keys(rest);
  if (name === undefined) return;
  throw new InvalidRequest(
    "unknown_field",
    `unknown option \`${name}\`; options are in camelCase, and durations end in Ms, as in ttlMs`,
  );
}
