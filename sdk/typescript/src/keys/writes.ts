import { randomUUID } from "node:crypto";
import { InvalidRequest, warnOnce } from "../common/errors.js";
import { type Evidence, evidenceOf, evidenceOfError } from "../request/evidence.js";
import { invocations } from "../request/invocation.js";
import { keyOf, labelOf, type Prepared } from "../request/prepare.js";
import { counted, type Declared, isShard, isTenant, partsOf } from "../request/route.js";
import type { Adapter } from "../request/send.js";
import { JobKeys } from "../superseded/counted-keys.js";
import { type Usage, usageOf } from "./usage.js";

/** Limits the memory of a long-lived holder that never retries. */
const MAX_OPEN = 10_000;
const UPDATES = ["PUT", "PATCH", "DELETE"];

export interface IssuedKey {
  readonly key: string;
  /** A rebuilt write may conflict with its own lost attempt, which no later write must replay. */
  isRebuilt?: boolean;
  /** Notes a response. Returns whether the key has changed, so that the write must be resent. */
  renumber?(usage: Usage): boolean;
}

interface Identity {
  url: string;
  method: string;
  /** The writes that a job numbers together. */
  series: string;
  digest: string;
  tenant: string;
  /** The tenant's headers, and those that a job has declared. */
  route: string;
  /** All routing headers. */
  location: string;
  shard: string;
  name?: string;
  /** The ID of the adapter's lease, if it was given one. */
  lease?: string;
}

interface OpenWrite extends Identity {
  issued: IssuedKey;
  /** False if it only waits, as for an approval. Its key then suits both a retry and a new write. */
  mayHaveEffect: boolean;
  /** The number of writes that began after this one had failed, and that may have taken effect. */
  laterWrites: number;
  hasLaterLease: boolean;
  /** Whether a request for another shard has taken its key, and may not have settled it. */
  hasPassedKeyOn?: boolean;
}

/**
 * Chooses the idempotency keys for the writes of one run.
 *
 * A library retries by calling `fetch` again, so a write that equals an open one takes over its key. That holds only
 * for an immediate retry. "Stop, start, stop" needs a new key and "pay, log, pay" the old one, but the two look alike.
 *
 * An equal write for another shard keeps the key, which suits both of its meanings. In the same database it is replayed
 * as a retry, and in another one it is executed as a write of its own.
 */
export class WriteKeys {
  readonly #jobKeys?: JobKeys;
  /** The writes without an outcome that are not in flight, oldest first. */
  readonly #open = new Set<OpenWrite>();

  constructor(readonly job?: string) {
    if (job) this.#jobKeys = new JobKeys(job);
  }

  /** Sets the write's key unless it has one, and calls `send`. `chooseKey` can replace a random key. `declared` is missing outside a job. */
  async send(
    adapter: Adapter,
    request: Prepared,
    send: () => Promise<Response>,
    chooseKey?: () => string | undefined,
    declared: Declared | undefined = this.job ? [] : undefined,
  ): Promise<Response> {
    const [given, identity] = [keyOf(request), identityOf(adapter, request, declared)];
    const earlier =
      given === undefined
        ? this.#takeRetried(identity, request)
        : (this.#take((open) => open.issued.key === given && open.shard === identity.shard) ??
          this.#take(({ issued }) => issued.key === given));
    if (earlier && earlier.digest !== identity.digest) earlier.issued.isRebuilt = true;
    const issued =
      earlier?.issued ?? (given === undefined ? this.#issue(identity, chooseKey?.()) : undefined);
    const overwritten = earlier ? [] : this.#overwrittenBy(identity);
    // Concurrent writes that fail together must not keep each other from retrying.
    const retract = earlier?.mayHaveEffect ? undefined : this.noteWrite(identity.lease);
    const keySource = earlier && given === undefined && this.#leaveBehind(earlier, identity);

    for (let isRetry = earlier !== undefined; ; isRetry = false) {
      if (issued) request.init.headers.set("Idempotency-Key", issued.key);
      let usage: Usage = "open";
      let evidence: Evidence = "unknown";
      try {
        const response = await send();
        usage = await usageOf(response, isRetry).catch(() => "open" as const);
        if (response.ok) for (const open of overwritten) this.#open.delete(open);
        // A replay shows that the write for another shard went to the same database.
        if (keySource && response.headers.get("Idempotency-Replayed") === "true")
          this.#open.delete(keySource);
        if (issued?.renumber?.(usage)) continue;
        evidence = await evidenceOf(response);
        return response;
      } catch (error) {
        evidence = evidenceOfError(error);
        throw error;
      } finally {
        if (evidence === "rejected") retract?.();
        const mayHaveEffect = evidence !== "rejected" || earlier?.mayHaveEffect === true;
        if (usage === "open" && issued)
          this.#keep({ ...identity, issued, mayHaveEffect, laterWrites: 0, hasLaterLease: false });
      }
    }
  }

  /** Notes the start of a write, and returns a function to call if it certainly had no effect. */
  noteWrite(lease?: string): () => void {
    // Two leases of a run cover different resources, so a write under one cannot reverse a write under the other.
    const passed = [...this.#open].filter((open) => !lease || !open.lease || open.lease === lease);
    for (const open of passed) open.laterWrites++;
    return () => passed.forEach((open) => open.laterWrites--);
  }

  /** Notes that the run has acquired a lease, before which another holder may have written. */
  noteLease(): void {
    for (const open of this.#open) open.hasLaterLease = true;
  }

  #issue({ series }: Identity, chosen?: string): IssuedKey {
    return this.#jobKeys?.issue(series) ?? { key: chosen ?? randomUUID() };
  }

  #takeRetried(identity: Identity, request: Prepared): OpenWrite | undefined {
    const { method, series, digest, route, tenant } = identity;
    const isEqual = (open: OpenWrite) =>
      open.series === series &&
      open.digest === digest &&
      open.tenant === tenant &&
      !(open.hasPassedKeyOn && open.shard !== identity.shard);
    const retried = this.#take(
      (open) => isEqual(open) && open.route === route && !isAmbiguous(open, identity),
    );
    if (retried && retried.location !== identity.location)
      warnOnce(
        "a write with another region, host or shard header was taken for the retry of an equal one",
        "if they are separate writes, give each its own Idempotency-Key",
      );
    if (retried) return retried;

    // For the same tenant, another route can lead to the same database or to another one.
    const ambiguous = [...this.#open].find((open) => isEqual(open) && open.mayHaveEffect);
    if (ambiguous) throw needsKey(request, ambiguous.issued.key);

    // A job that rereads after a lost update sends another body, which must not land under a second number.
    return this.#jobKeys && UPDATES.includes(method)
      ? this.#take((open) => open.series === series && open.route === route)
      : undefined;
  }

  /** Keeps a write in doubt on its own shard, where a retry with a new key could repeat it. */
  #leaveBehind(earlier: OpenWrite, { shard }: Identity): OpenWrite | undefined {
    if (earlier.shard === shard || !earlier.mayHaveEffect) return undefined;
    this.#take((open) => open.issued === earlier.issued && open.shard === shard);
    const left = { ...earlier, laterWrites: 1, hasPassedKeyOn: true };
    this.#keep(left);
    return left;
  }

  #take(matches: (open: OpenWrite) => boolean): OpenWrite | undefined {
    const open = [...this.#open].find(matches);
    if (open) this.#open.delete(open);
    return open;
  }

  #keep(open: OpenWrite): void {
    if (this.#open.add(open).size > MAX_OPEN) this.#take(() => true);
  }

  /** After "close" is lost and "reopen" succeeds, another "close" must be executed and not replayed. */
  #overwrittenBy({ url, method, route, shard }: Identity): OpenWrite[] {
    if (!UPDATES.includes(method)) return [];
    return [...this.#open].filter(
      (open) =>
        open.url === url && open.route === route && open.shard === shard && UPDATES.includes(open.method),
    );
  }
}

function identityOf(
  { name, lease }: Adapter,
  { url, digest, init }: Prepared,
  declared?: Declared,
): Identity {
  const { method, headers } = init;
  const { pathname, search } = new URL(url);
  // A repeated job skips the run-once functions that have finished, so each of them counts its own writes.
  const series = `${invocations.getStore()?.attempt.key ?? ""} ${method} ${pathname}${search}`.trimStart();
  const parts = counted(partsOf(url, headers, declared), declared ?? []);
  // A job numbers its writes or records them, so it needs a key for each shard.
  const shards = declared ? [] : parts.filter(isShard);
  const tenants = parts.filter((part) => isTenant(part) && !shards.includes(part));
  const [tenant, location, shard] = [JSON.stringify(tenants), JSON.stringify(parts), JSON.stringify(shards)];
  const route = JSON.stringify(parts.filter((part) => tenants.includes(part) || declared?.includes(part[0])));
  return { url, method, series, digest, tenant, route, location, shard, name, lease: lease?.id };
}

/** Returns whether a write that equals an open one could be either its retry or a new action. */
function isAmbiguous(open: OpenWrite, { lease, name }: Identity): boolean {
  const hasOtherLease = lease && open.lease ? lease !== open.lease : open.hasLaterLease;
  return open.mayHaveEffect && (open.laterWrites > 0 || hasOtherLease || name !== open.name);
}

function needsKey(request: Prepared, key: string): InvalidRequest {
  return new InvalidRequest(
    "idempotency_key_missing",
    `${labelOf(request)} was not sent, because it equals a write of unknown outcome and is not its immediate retry ` +
      `on the same route; set Idempotency-Key to ${key} to retry that write, or to a new value to make another`,
    { key },
  );
}
