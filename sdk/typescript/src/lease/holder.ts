import { randomUUID } from "node:crypto";
import { Conflict, hasCode, LeaseLost, RingfenceError, warn } from "../common/errors.js";
import { type PooledScopes, rejectUnknown, writeSetFields } from "../common/options.js";
import { checkDuration, now, sleep } from "../common/time.js";
import type { LeaseInfo } from "../common/types.js";
import type { Reply } from "../transport/call.js";
import type { Session } from "../transport/session.js";
import { isRunOver, Keeper } from "./keeper.js";
import { isAbandoned, requestedWaitMs, RETRY_MS } from "./queueing.js";
import type { Revocations } from "./revocations.js";
import { LeaseState, type LossAdvice } from "./state.js";
import { Wait, type WaitingRun } from "./wait.js";

const LEASE_ADVICE = {
  afterLifetime:
    "stop writing; its run's lifetime has ended, so give the next run a longer `lifetimeMs`, or call `run.extend` in time",
};

/** The options of a lease. */
export interface LeaseOptions {
  /** Lifetime without a renewal. Default: 10 s. */
  ttlMs?: number;
  /**
   * Time to wait in the queue. It can be `Infinity`. The request keeps its position for up to 30 days. Default: a
   * conflict fails immediately.
   */
  waitMs?: number;
  /** Shown to the runs that this lease blocks. */
  purpose?: string;
  /** Total lifetime, including renewals. Default: unlimited. */
  maxHoldMs?: number;
  /** Ends the lease if `progress()` is not called for this long. Default: off. */
  stallMs?: number;
  /** Withholds conflicting leases for this long after an unclean end. Default: off. */
  lockDelayMs?: number;
  /** Whether to request signed grants. If no target checks them, false saves the signatures. Default: true. */
  grant?: boolean;
  /** Cancels the request, or the wait for the end of a freeze. It has no effect once you have the lease. */
  signal?: AbortSignal;
}

/** Acquires and releases the leases of one run, and cancels the requests that are abandoned. */
export class Holder {
  readonly #keeper: Keeper;
  readonly #pendingKeys = new Set<string>();
  readonly #releases = new Set<Promise<unknown>>();
  #stopped = false;

  private readonly session: Session;

  constructor(
    private readonly run: WaitingRun,
    shared?: Revocations,
  ) {
    this.session = run.session;
    this.#keeper = new Keeper(run.session, shared);
  }

  async acquire(scopes: PooledScopes, options: LeaseOptions): Promise<[LeaseState, LeaseInfo]> {
    const { ttlMs, waitMs, purpose, maxHoldMs, stallMs, lockDelayMs, grant, signal, ...rest } = options;
    rejectUnknown(rest);
    const request = {
      ...writeSetFields(scopes),
      ttl_ms: ttlMs,
      purpose,
      max_hold_ms: maxHoldMs,
      stall_ms: stallMs,
      lock_delay_ms: lockDelayMs,
      grant,
    };

    const totalMs = checkDuration("waitMs", waitMs ?? 0);
    const scope = (request.write_set[0] ?? request.pool?.[0])?.scope ?? "a lease";
    const wait = new Wait(this.run, scope, now() + totalMs, signal);
    try {
      for (let leftMs = totalMs; ; leftMs = wait.leftMs) {
        try {
          return await this.#acquireOrCancel(request, options, wait, leftMs);
        } catch (error) {
          // The request has ended for certain, so a new key cannot yield a second lease. After an expiry, the last
          // request does not wait, and so reports the current holders.
          const mayWait = hasCode(error, "write_set_conflict") && wait.leftMs > 0;
          if (!mayWait && !(leftMs > 0 && hasExpired(error))) throw error;
          if (isAbandoned(error)) wait.noteAbandoned();
          else if (hasExpired(error)) wait.noteMissedTurn();
        }
        await sleep(Math.min(RETRY_MS, wait.leftMs), signal);
      }
    } finally {
      await wait.end();
    }
  }

  async #acquireOrCancel(
    request: { grant?: boolean },
    options: LeaseOptions,
    wait: Wait,
    leftMs: number,
  ): Promise<[LeaseState, LeaseInfo]> {
    const { signal } = options;
    signal?.throwIfAborted();
    this.#checkActive();
    const key = randomUUID();
    const waitMs = requestedWaitMs(leftMs);
    const call = {
      body: { ...request, wait_ms: waitMs || undefined },
      prefer: waitMs ? "respond-async, batch-poll" : undefined,
      timeoutMs: this.session.nodes.timeoutMs + waitMs,
      key,
      signal,
    };

    let reply: Reply<LeaseInfo> | undefined;
    this.#pendingKeys.add(key);
    try {
      reply = await this.session.send<LeaseInfo>("POST", "/v1/leases", call);
      if (reply.body.state === "waiting") reply = await wait.forGrant(reply, request.grant);
      return [this.keep(reply, options), reply.body];
    } catch (error) {
      this.#checkActive();
      const rejected = error instanceof RingfenceError && !error.inDoubt && !(error instanceof LeaseLost);
      if (!rejected || reply || signal?.aborted) await this.#cancel(key);
      throw error;
    } finally {
      this.#pendingKeys.delete(key);
    }
  }

  /** Starts to renew a granted lease. */
  keep(reply: Reply<LeaseInfo>, options: LeaseOptions, advice: LossAdvice = LEASE_ADVICE): LeaseState {
    this.#checkActive();
    const state = new LeaseState(reply, options, options.grant ?? true, advice);
    this.#keeper.add(state);
    const reason = state.reason();
    if (reason) throw state.lossError(reason);
    return state;
  }

  /** Returns why the lease ended, which is `released` unless it was lost first. Never rejects. */
  async release(state: LeaseState): Promise<string> {
    this.#keeper.remove(state, "released");
    const local = state.reason()!;
    if (this.#stopped) return local;
    const request = this.#delete(state);
    this.#releases.add(request);
    const remote = await request;
    this.#releases.delete(request);
    // An expiry after a timely local release only means that the request was slow.
    return local === "released" && remote && remote !== "expired" ? remote : local;
  }

  /** Stops all renewals. With `release`, also frees what ending the run would have freed. */
  async stop(release: boolean): Promise<void> {
    this.#stopped = true;
    const held = this.#keeper.leases;
    this.#keeper.removeAll("run_ended");
    const requests = [...this.#releases];
    if (release) {
      for (const key of this.#pendingKeys) requests.push(this.#cancel(key));
      // A release would report to the next holder that the work has stopped.
      for (const state of held) if (state.callbacks === 0) requests.push(this.#delete(state));
    }
    await Promise.all(requests);
  }

  #checkActive(): void {
    if (this.#stopped) throw new Conflict("run_ended", "the run has ended; create a new one");
  }

  async #delete({ id }: LeaseState): Promise<LeaseInfo["reason"]> {
    try {
      return (await this.session.send<LeaseInfo>("DELETE", `/v1/leases/${id}`)).body.reason;
    } catch (error) {
      if (isRunOver(error)) return "run_ended";
      warn(`failed to release lease ${id}; it will expire`, error);
      return undefined;
    }
  }

  /** Cancels a request whether it is in transit, queued or granted. */
  async #cancel(key: string): Promise<void> {
    await this.session.send("POST", "/v1/leases/cancel", { body: { key } }).catch((error) => {
      if (!isRunOver(error)) warn("failed to cancel a lease request; it will expire", error);
    });
  }
}

/** Returns whether a wait has timed out, or its lease has expired before the caller could use it. */
function hasExpired(error: unknown): boolean {
  if (error instanceof LeaseLost) return error.reason === "expired";
  return hasCode(error, "lease_ended") && (error as RingfenceError).problem?.reason === "expired";
}
