/**
 * The check of a version that was read before the resource's lock, by middleware or a transaction helper.
 *
 * Such a read can miss only a write that committed after the request arrived. An older write must not overrule
 * it, because the application may have reset its table since.
 */
import { subscribe } from "node:diagnostics_channel";
import { Rejection } from "../common/rejection.js";
import { resultOf } from "../database/calls.js";
import type { Attempt } from "./attempt.js";
import type { OperationRecord, Send } from "./records.js";
import { foldSpelling } from "./spellings.js";

/** A record is dated before its commit. The timeout for idle transactions ends the gap after 10 s. */
const MAX_COMMIT_DELAY_MS = 15_000;
const MAX_KNOWN_COMMITS = 4096;

/** A version that the handler checked before it had read anything in the guard's sight. */
export interface EarlyRead {
  version: string | null;
  /** Whether a lock probably covers the read, so that only proof of a newer version overrules it. */
  isLocked: boolean;
}

interface Latest {
  resource: string;
  principal: string;
  key: string;
  made?: string | null;
}

const arrivals = new WeakMap<object, number>();
// Middleware runs before any code of the guard, so only the server knows when a request arrived.
subscribe("http.server.request.start", (message) =>
  arrivals.set((message as { response: object }).response, performance.now()),
);

/** Returns when the request of a `node:http` response arrived, on the clock of `performance.now()`. */
export function arrivalOf(response: object | undefined): number | undefined {
  return response && arrivals.get(response);
}

export class RecentWrites {
  readonly #commits = new Map<string, number>();
  #versionFloor = 0;

  /** A new floor follows a restore, after which a key that was lost can commit again. */
  noteFloor(versionFloor: number): void {
    if (versionFloor !== this.#versionFloor) this.#commits.clear();
    this.#versionFloor = versionFloor;
  }

  /** Notes that a write has committed, and returns when this process first knew that. */
  noteCommit(principal: string, key: string): number {
    const id = `${principal}\n${key}`;
    const time = this.#commits.get(id) ?? performance.now();
    this.#commits.set(id, time);
    if (this.#commits.size > MAX_KNOWN_COMMITS) this.#commits.delete(this.#commits.keys().next().value!);
    return time;
  }

  /** Returns the version that has replaced the one that was read, if any. Throws if that cannot be determined. */
  async newerVersion(
    send: Send,
    record: OperationRecord,
    attempt: Attempt,
    read: EarlyRead,
  ): Promise<string | undefined> {
    const { version, isLocked } = read;
    const { arrivedAt } = attempt;
    if (arrivedAt === undefined) {
      if (isLocked || version === null) return undefined;
      throw new Error(
        "the version was not read in the write's transaction, so it may be outdated; read it in the handler " +
          "through `write.db` or `guard.db`, not in middleware",
      );
    }

    // A deletion may have no version, and it is the write that explains an absent resource.
    const search = isLocked && version !== null ? "latest" : "any_latest";
    const windowMs = Math.ceil(performance.now() - arrivedAt + MAX_COMMIT_DELAY_MS);
    const missable = resultOf<Latest[]>(await send([record.recentWrites(search, version ?? "0", windowMs)]))
      .filter(({ resource }) => foldSpelling(resource) === foldSpelling(attempt.resource))
      .filter(({ principal, key, made }) => this.noteCommit(principal, key) >= arrivedAt && made !== version);
    const made = missable.find(({ resource }) => resource === attempt.resource)?.made;
    if (made && BigInt(made) > BigInt(version ?? 0)) return made;
    if (isLocked || missable.length === 0) return undefined;
    throw new Rejection(
      "busy",
      "another write may have changed the resource after its version was read; retry the request",
    );
  }
}
