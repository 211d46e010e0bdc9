import { InvalidRequest } from "./errors.js";
import type { Mode, WriteSetEntry } from "./types.js";

/** An entry of a write set. The default mode is `exclusive`. */
export type Scope = string | { scope: string; mode?: Mode; actions?: readonly string[] };
/** A write set: one entry, or several that are granted atomically. */
export type Scopes = Scope | readonly Scope[];

/** A write set that can have one pool. */
export type PooledScopes = Scope | OneOf | readonly (Scope | OneOf)[];

/** A pool: scopes of which a lease or a job needs one or several. `oneOf` or `someOf` creates it. */
export interface OneOf {
  /** The members, in order of preference. */
  readonly oneOf: readonly Scope[];
  /** The number of members to grant. Default: 1. */
  readonly count?: number;
}

/**
 * Returns a pool: 1 to 256 scopes, in order of preference, of which a lease or a job needs any one.
 *
 * The cluster grants the first free member together with the other scopes, and `lease.chosen` names it. A semaphore is
 * a pool of numbered slots.
 *
 * @example
 * await run.lease(["repo/api", oneOf("staging/a", "staging/b")], { waitMs: 3_600_000 }, deploy);
 */
export function oneOf(...members: Scopes[]): OneOf {
  return { oneOf: members.flat() };
}

/**
 * Returns a pool of which a lease or a job needs `count` members, such as two of eight GPUs.
 *
 * The cluster grants them together or not at all, and `lease.members` names them.
 */
export function someOf(count: number, ...members: Scopes[]): OneOf {
  return { ...oneOf(...members), count };
}

function isPool(entry: Scope | OneOf): entry is OneOf {
  return typeof entry === "object" && entry !== null && "oneOf" in entry;
}

export function writeSet(scopes: Scopes): WriteSetEntry[] {
  return [scopes].flat().map((entry) => {
    if (typeof entry === "string") return { scope: entry, mode: "exclusive" };
    if (!isPool(entry)) return { ...entry, mode: entry.mode ?? "exclusive" };
    throw new InvalidRequest(
      "invalid_field",
      "only a lease or a job can have a pool; name one member instead",
    );
  });
}

/** Returns a request's `write_set`, and its `pool` and `pool_count` if it has those. */
export function writeSetFields(scopes: PooledScopes): {
  write_set: WriteSetEntry[];
  pool?: WriteSetEntry[];
  pool_count?: number;
} {
  const entries = [scopes].flat();
  const [pool, ...others] = entries.filter(isPool);
  if (others.length > 0)
    throw new InvalidRequest(
      "invalid_field",
      `the write set has ${others.length + 1} pools; pass one, and lease the others separately`,
    );
  if (pool?.oneOf.length === 0)
    throw new InvalidRequest("invalid_field", "the pool is empty; pass at least one scope");
  const fixed = entries.filter((entry): entry is Scope => !isPool(entry));
  const count = pool?.count === 1 ? undefined : pool?.count;
  return { write_set: writeSet(fixed), pool: pool && writeSet(pool.oneOf), pool_count: count };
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
