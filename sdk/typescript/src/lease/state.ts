import { LeaseLost } from "../common/errors.js";
import { now } from "../common/time.js";
import type { LeaseInfo } from "../common/types.js";
import type { Reply } from "../transport/call.js";
import { Limits } from "./limits.js";

/** The share of the TTL by which the local deadline precedes the cluster's. */
const MARGIN = 0.05;
const MIN_RENEWAL_INTERVAL_MS = 50;

/** The next step after a loss. */
export interface LossAdvice {
  usually?: string;
  afterLifetime: string;
}

/** The local validity of one lease. A loss is final. */
export class LeaseState {
  readonly id: string;
  readonly fence: number;
  readonly requestedAt: number;
  grant?: string;
  /** The reason for a freeze, as the latest response states it beside any grant. */
  frozen?: string;
  deadline = -Infinity;
  renewAt = 0;
  intervalMs = 0;
  renewing = false;
  /** The number of callbacks that are running under the lease. */
  callbacks = 0;
  progress?: number;
  /** Whether the program has got `LeaseLost` from a call. */
  hasThrownLoss = false;
  readonly #limits: Limits;
  #reason?: string;
  // Created on demand: aborting and capturing a stack would dominate the cost of a short lease.
  #controller?: AbortController;

  constructor(
    { body, sentAt }: Reply<LeaseInfo>,
    { maxHoldMs, stallMs }: { maxHoldMs?: number; stallMs?: number },
    readonly needsGrant: boolean,
    private readonly advice: LossAdvice,
  ) {
    if (body.state !== "held" || (needsGrant && !body.grant) || !body.fence)
      throw new LeaseLost(body.id, body.reason ?? "ended", advice.usually);
    this.id = body.id;
    this.fence = body.fence;
    this.requestedAt = sentAt;
    this.frozen = body.frozen;
    this.#limits = new Limits(sentAt, body.ttl_ms, maxHoldMs ?? undefined, stallMs ?? undefined);
    this.#extend(sentAt, body.expires_in_ms, body.grant);
  }

  /** Returns the cause of the loss, if any. Reads the clock, because timers do not fire in a blocked loop. */
  reason(at = now()): string | undefined {
    if (at >= this.deadline) this.lose("deadline_passed");
    return this.#reason;
  }

  get signal(): AbortSignal {
    const reason = this.reason();
    if (!this.#controller) {
      this.#controller = new AbortController();
      const { signal } = this.#controller;
      const throwIfAborted = () => {
        this.hasThrownLoss ||= signal.aborted;
        AbortSignal.prototype.throwIfAborted.call(signal);
      };
      Object.defineProperty(signal, "throwIfAborted", {
        value: throwIfAborted,
        configurable: true,
        writable: true,
      });
      if (reason) this.#controller.abort(this.lossError(reason));
    }
    return this.#controller.signal;
  }

  lossError(reason: string): LeaseLost {
    const isLifetime = reason === "deadline_passed" && this.#limits.endsWithRun;
    return new LeaseLost(this.id, reason, isLifetime ? this.advice.afterLifetime : this.advice.usually);
  }

  lose(reason: string): void {
    if (this.#reason) return;
    this.#reason = reason;
    this.#controller?.abort(this.lossError(reason));
  }

  renewed(sentAt: number, expiresInMs: number, grant: string | null, progress?: number): void {
    if (this.reason()) return;
    this.#limits.noteRenewal(expiresInMs, sentAt, progress);
    this.#extend(sentAt, expiresInMs, grant);
  }

  #extend(from: number, expiresInMs: number, grant?: string | null): void {
    // A batch has grants for all of its leases or for none.
    if (this.needsGrant && grant) this.grant = grant;
    const usableMs = expiresInMs - this.#limits.shortestMs * MARGIN;
    this.deadline = Math.max(this.deadline, from + usableMs);
    // Near the run's end, the margin takes most of the time. Renewals go on, because the run can still be extended.
    this.intervalMs = Math.max(Math.min(expiresInMs / 3, usableMs / 2), MIN_RENEWAL_INTERVAL_MS);
    this.renewAt = from + this.intervalMs;
  }
}
