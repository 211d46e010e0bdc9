import { randomUUID } from "node:crypto";
import { AlreadyWritten, InvalidRequest } from "../common/errors.js";
import { logWarning } from "../common/log.js";
import { earlierSendOf, evidenceOfError } from "../request/evidence.js";
import { invocations } from "../request/invocation.js";
import { keyOf, labelOf, type Prepared } from "../request/prepare.js";
import { counted, type Declared, isTenant, partsOf } from "../request/route.js";
import type { Adapter } from "../request/send.js";
import { type Verdict, verdictOf } from "../request/verdict.js";

/** Limits the memory of a long-lived holder that never retries. */
export const MAX_OPEN = 10_000;
const UPDATES = ["PUT", "PATCH", "DELETE"];

interface Identity {
  url: string;
  method: string;
  /** The method, the path with its query, and the enclosing run-once attempt. */
  series: string;
  digest: string;
  tenant: string;
  /** All routing headers, including those of the tenant. */
  route: string;
  name?: string;
  /** The ID of the adapter's lease, or else of the run's latest. A run-once function has none, as it names its write. */
  lease?: string;
}

interface OpenWrite extends Identity {
  key: string;
  /** False if it only waits, as for an approval. Its key then suits both a retry and a new write. */
  mayHaveEffect: boolean;
  /** The number of writes that began after this one had failed, and that may have taken effect. */
  laterWrites: number;
}

/**
 * Chooses the idempotency keys for the writes of one run.
 *
 * A library retries by calling `fetch` again, so a write that equals an open one takes over its key. That holds only
 * for an immediate retry. "Stop, start, stop" needs a new key and "pay, log, pay" the old one, but the two look alike.
 * So do a retry and a new write with another shard or region, which may or may not lead to the same database.
 */
export class WriteKeys {
  /** The writes without an outcome that are not in flight, oldest first. */
  readonly #open = new Set<OpenWrite>();
  #latestLease?: string;

  constructor(private readonly limit = MAX_OPEN) {}

  /** Sets the write's key unless it has one, and calls `send`. `chooseKey` can replace a random key. `declared` is missing outside a job. */
  async send(
    adapter: Adapter,
    request: Prepared,
    send: () => Promise<Response>,
    chooseKey?: () => string | undefined,
    declared?: Declared,
  ): Promise<Response> {
    const [given, identity] = [keyOf(request), identityOf(adapter, request, declared, this.#latestLease)];
    const fixed = given ?? request.sharedKey;
    const earlier =
      fixed === undefined ? this.#takeRetried(identity, request) : this.#take(({ key }) => key === fixed);
    const key = earlier?.key ?? (given === undefined ? (fixed ?? chooseKey?.() ?? randomUUID()) : undefined);
    const overwritten = earlier ? [] : this.#overwrittenBy(identity);
    // Concurrent writes that fail together must not keep each other from retrying.
    const retract = earlier?.mayHaveEffect ? undefined : this.noteWrite();

    if (key) request.init.headers.set("Idempotency-Key", key);
    request.hasLostSend = earlier?.mayHaveEffect;
    let verdict: Verdict = { evidence: "unknown", key: "open" };
    let isRead = false;
    try {
      const response = await send();
      // Only the gateway knows that a POST is a read, such as a search.
      isRead = adapter.isGateway && response.ok && !response.headers.has("Ringfence-Operation");
      // `retryOnConflict` sets `hasLostSend` when it resends the write.
      verdict = await verdictOf(
        response,
        request.hasLostSend ? "lost" : earlier ? "pending" : earlierSendOf(response),
      );
      return response;
    } catch (error) {
      const evidence = evidenceOfError(error);
      verdict = { evidence, key: evidence === "rejected" && !request.hasLostSend ? "pending" : "open" };
      if (error instanceof AlreadyWritten) verdict = { evidence: "done", key: "free" };
      throw error;
    } finally {
      if (verdict.evidence === "rejected" || isRead) retract?.();
      if (verdict.evidence === "done") for (const open of overwritten) this.#open.delete(open);
      if (verdict.key !== "free" && key)
        this.#keep({
          ...identity,
          key,
          mayHaveEffect: verdict.key === "open",
          laterWrites: 0,
        });
    }
  }

  /** Notes the start of a write, and returns a function to call if it certainly had no effect. */
  noteWrite(): () => void {
    const passed = [...this.#open];
    for (const open of passed) open.laterWrites++;
    return () => passed.forEach((open) => open.laterWrites--);
  }

  /** Keeps an equal write from taking over this key. */
  close(key: string | undefined): void {
    this.#take((open) => open.key === key);
  }

  /** Notes that the run has acquired a lease, before which another holder may have written. */
  noteLease(id: string): void {
    this.#latestLease = id;
  }

  #takeRetried(identity: Identity, request: Prepared): OpenWrite | undefined {
    const { series, digest, route, tenant } = identity;
    const isEqual = (open: OpenWrite) =>
      open.series === series && open.digest === digest && open.tenant === tenant;
    const retried = this.#take(
      (open) => isEqual(open) && open.route === route && !isAmbiguous(open, identity),
    );
    if (retried) return retried;

    // For the same tenant, another route can lead to the same database or to another one.
    const ambiguous = [...this.#open].find((open) => isEqual(open) && open.mayHaveEffect);
    if (ambiguous) throw needsKey(request, ambiguous.key);
    return undefined;
  }

  #take(matches: (open: OpenWrite) => boolean): OpenWrite | undefined {
    const open = [...this.#open].find(matches);
    if (open) this.#open.delete(open);
    return open;
  }

  #keep(open: OpenWrite): void {
    if (this.#open.add(open).size <= this.limit) return;
    const { method, url, key } = this.#take(() => true)!;
    logWarning(
      `ringfence: the run has too many writes without an outcome, so it has evicted the key of ${method} ` +
        `${new URL(url).pathname}, and an equal request is now a new write; to retry that one, set Idempotency-Key to ${key}`,
    );
  }

  /** After "close" is lost and "reopen" succeeds, another "close" must be executed and not replayed. */
  #overwrittenBy({ url, method, route }: Identity): OpenWrite[] {
    if (!UPDATES.includes(method)) return [];
    return [...this.#open].filter(
      (open) => open.url === url && open.route === route && UPDATES.includes(open.method),
    );
  }
}

function identityOf(
  { name, lease }: Adapter,
  { url, digest, init }: Prepared,
  declared: Declared | undefined,
  latestLease: string | undefined,
): Identity {
  const { method, headers } = init;
  const { pathname, search } = new URL(url);
  // Equal writes of two run-once functions are separate effects.
  const operation = invocations.getStore()?.attempt.key;
  const series = `${operation ?? ""} ${method} ${pathname}${search}`.trimStart();
  const parts = counted(partsOf(url, headers, declared), declared ?? []);
  const [tenant, route] = [JSON.stringify(parts.filter(isTenant)), JSON.stringify(parts)];
  return {
    url,
    method,
    series,
    digest,
    tenant,
    route,
    name,
    lease: operation ? undefined : (lease?.id ?? latestLease),
  };
}

/** Returns whether a write that equals an open one could be either its retry or a new action. */
function isAmbiguous(open: OpenWrite, { lease, name }: Identity): boolean {
  return open.mayHaveEffect && (open.laterWrites > 0 || lease !== open.lease || name !== open.name);
}

function needsKey(request: Prepared, key: string): InvalidRequest {
  return new InvalidRequest(
    "idempotency_key_missing",
    `${labelOf(request)} was not sent, because it equals a write of unknown outcome and is not its immediate retry ` +
      `on the same route; set Idempotency-Key to ${key} to retry that write, or to a new value to make another`,
    { key },
  );
}
