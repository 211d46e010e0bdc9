import { LeaseLost } from "../common/errors.js";
import { now } from "../common/time.js";
import type { LeaseInfo } from "../common/types.js";
import type { Reply } from "../transport/call.js";

/** The share of the TTL by which the local deadline precedes the cluster's. */
const MARGIN = 0.05;
/** The share of a queue wait that is discounted, because the cluster's clock may run faster. */
const WAIT_DRIFT = 0.001;
const MIN_RENEWAL_INTERVAL_MS = 50;

/** The local validity of one lease. A loss is final. */
export class LeaseState {
  readonly id: string;
  readonly fence: number;
  readonly requestedAt: number;
  grant?: string;
  deadline = -Infinity;
  renewAt = 0;
  intervalMs = 0;
  renewing = false;
  /** The number of callbacks that are running under the lease. */
  callbacks = 0;
  progress?: number;
  readonly #marginMs: number;
  #reason?: string;
  // Created on demand: aborting and capturing a stack would dominate the cost of a short lease.
  #controller?: AbortController;

  /** `limitMs` is the shorter of the stall and hold limits, either of which can be below the TTL. */
  constructor(
    { body, sentAt }: Reply<LeaseInfo>,
    limitMs: number,
    readonly needsGrant: boolean,
    private readonly lossAdvice?: string,
  ) {
    if (body.state !== "held" || (needsGrant && !body.grant) || !body.fence)
      throw new LeaseLost(body.id, body.reason ?? "ended", lossAdvice);
    this.id = body.id;
    this.fence = body.fence;
    this.requestedAt = sentAt;
    this.#marginMs = Math.min(body.ttl_ms, limitMs) * MARGIN;
    this.#extend(sentAt + body.waited_ms * (1 - WAIT_DRIFT), body.expires_in_ms, body.grant);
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
      if (reason) this.#controller.abort(this.lossError(reason));
    }
    return this.#controller.signal;
  }

  lossError(reason: string): LeaseLost {
    return new LeaseLost(this.id, reason, this.lossAdvice);
  }

  lose(reason: string): void {
    if (this.#reason) return;
    this.#reason = reason;
    this.#controller?.abort(this.lossError(reason));
  }

  renewed(sentAt: number, expiresInMs: number, grant: string | null): void {
    if (!this.reason()) this.#extend(sentAt, expiresInMs, grant);
  }

  #extend(from: number, expiresInMs: number, grant?: string | null): void {
    // A batch has grants for all of its leases or for none.
    if (this.needsGrant && grant) this.grant = grant;
    this.deadline = Math.max(this.deadline, from + expiresInMs - this.#marginMs);
    this.intervalMs = Math.max(expiresInMs / 3, MIN_RENEWAL_INTERVAL_MS);
    this.renewAt = from + this.intervalMs;
  }
}
