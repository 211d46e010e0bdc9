import { randomUUID } from "node:crypto";
import { Conflict, LeaseLost, RingfenceError, warn } from "../common/errors.js";
import { rejectUnknown, type Scopes, writeSet } from "../common/options.js";
import type { LeaseInfo } from "../common/types.js";
import type { Reply } from "../transport/call.js";
import type { Session } from "../transport/session.js";
import { isRunOver, Keeper } from "./keeper.js";
import type { Revocations } from "./revocations.js";
import { LeaseState } from "./state.js";

/** The options of a lease. */
export interface LeaseOptions {
  /** Lifetime without a renewal. Default: 10 s. */
  ttlMs?: number;
  /** Time to wait in the queue, at most 5 minutes. Default: a conflict fails immediately. */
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
  /** Cancels the request. It has no effect once the lease is held. */
  signal?: AbortSignal;
}

/** Acquires and releases the leases of one run, and cancels the requests that are abandoned. */
export class Holder {
  readonly #keeper: Keeper;
  readonly #pendingKeys = new Set<string>();
  readonly #releases = new Set<Promise<unknown>>();
  #stopped = false;

  constructor(
    private readonly session: Session,
    shared?: Revocations,
  ) {
    this.#keeper = new Keeper(session, shared);
  }

  async acquire(scopes: Scopes, options: LeaseOptions): Promise<[LeaseState, LeaseInfo]> {
    const { ttlMs, waitMs, purpose, maxHoldMs, stallMs, lockDelayMs, grant, signal, ...rest } = options;
    rejectUnknown(rest);
    signal?.throwIfAborted();
    this.#checkActive();
    const body = {
      write_set: writeSet(scopes),
      ttl_ms: ttlMs,
      wait_ms: waitMs,
      purpose,
      max_hold_ms: maxHoldMs,
      stall_ms: stallMs,
      lock_delay_ms: lockDelayMs,
      // Nodes of 0.1.0 reject the field.
      grant: grant === true ? undefined : grant,
    };
    const key = randomUUID();
    this.#pendingKeys.add(key);
    try {
      const reply = await this.session.send<LeaseInfo>("POST", "/v1/leases", { body, key, waitMs, signal });
      return [this.keep(reply, options), reply.body];
    } catch (error) {
      this.#checkActive();
      const rejected = error instanceof RingfenceError && !error.inDoubt && !(error instanceof LeaseLost);
      if (!rejected || signal?.aborted) await this.#cancel(key);
      throw error;
    } finally {
      this.#pendingKeys.delete(key);
    }
  }

  /** Starts to renew a granted lease. */
  keep(
    reply: Reply<LeaseInfo>,
    { maxHoldMs, stallMs, grant }: LeaseOptions,
    lossAdvice?: string,
  ): LeaseState {
    this.#checkActive();
    const state = new LeaseState(
      reply,
      Math.min(maxHoldMs ?? Infinity, stallMs ?? Infinity),
      grant ?? true,
      lossAdvice,
    );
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
