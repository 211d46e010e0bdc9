import { now } from "../common/time.js";

/**
 * Lower bounds on the ends that a lease's own terms set. Only the run can end it before all of them, which a renewal's
 * response does not say.
 */
export class Limits {
  endsWithRun = false;
  readonly #heldUntil: number;
  #progressedAt: number;
  #renewedAt: number;
  #progress?: number;

  /** `sentAt` is the time of a request that found the lease held. */
  constructor(
    sentAt: number,
    private readonly ttlMs: number,
    private readonly maxHoldMs = Infinity,
    private readonly stallMs = Infinity,
  ) {
    // A lease that was granted earlier would have expired.
    this.#progressedAt = this.#renewedAt = sentAt - ttlMs;
    this.#heldUntil = this.#renewedAt + maxHoldMs;
  }

  /** The longest time for which a renewal can make the lease last. */
  get shortestMs(): number {
    return Math.min(this.ttlMs, this.maxHoldMs, this.stallMs);
  }

  noteRenewal(expiresInMs: number, sentAt: number, progress?: number): void {
    // A renewal whose response was lost may have reported it first.
    if (progress !== this.#progress) [this.#progress, this.#progressedAt] = [progress, this.#renewedAt];
    this.#renewedAt = sentAt;

    const ownEnd = Math.min(sentAt + this.ttlMs, this.#heldUntil, this.#progressedAt + this.stallMs);
    this.endsWithRun = now() + expiresInMs < ownEnd;
  }
}
