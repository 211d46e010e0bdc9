import { Busy, RingfenceError, Unavailable } from "../common/errors.js";
import { now } from "../common/time.js";
import { extendRun } from "../transport/runs.js";
import type { Session } from "../transport/session.js";

/** The cluster's limit, less a margin for its clock. */
const MAX_LIFETIME_MS = 30 * 86_400_000 - 60_000;
const MIN_CREDIT_MS = 1000;
const RETRY_MS = 10_000;

/**
 * The end of a run that this client has created, which it postpones by the time that the run waits.
 *
 * The waits of a run can overlap, and then count once.
 */
export class Lifetime {
  readonly #waits = new Set<object>();
  readonly #latestEnd: number;
  /** `Infinity` once the run cannot be extended. */
  #endsAt: number;
  #countedUntil = 0;
  #uncreditedMs = 0;
  #retryAt = 0;

  constructor(
    private readonly creator: Session,
    private readonly run: string,
    createdAt: number,
    lifetimeMs: number,
  ) {
    this.#endsAt = createdAt + lifetimeMs;
    this.#latestEnd = createdAt + MAX_LIFETIME_MS;
  }

  /** When a wait will have used up half of what the run had left, so that it needs a credit. */
  get dueAt(): number {
    const waitingSince = this.#countedUntil - this.#uncreditedMs;
    return Math.max((waitingSince + this.#endsAt) / 2, waitingSince + MIN_CREDIT_MS, this.#retryAt);
  }

  beginWait(wait: object): void {
    this.#count();
    this.#waits.add(wait);
  }

  /** Returns whether the wait had begun. */
  endWait(wait: object): boolean {
    this.#count();
    return this.#waits.delete(wait);
  }

  noteExtension(byMs: number): void {
    this.#endsAt += byMs;
  }

  async creditIfDue(signal?: AbortSignal): Promise<void> {
    if (now() >= this.dueAt) await this.credit(signal);
  }

  /** Extends the run by the time that it has waited. A failure leaves that for the next call. */
  async credit(signal?: AbortSignal): Promise<void> {
    this.#count();
    const roomMs = this.#latestEnd - this.#endsAt;
    if (roomMs < MIN_CREDIT_MS) this.#endsAt = Infinity;
    const byMs = Math.round(Math.min(this.#uncreditedMs, roomMs));
    if (byMs < MIN_CREDIT_MS) return;

    // The time leaves the account before it is sent, so that concurrent waits credit it once.
    this.#book(byMs);
    try {
      await extendRun(this.creator, this.run, byMs, { signal });
    } catch (error) {
      const isInDoubt = error instanceof RingfenceError && error.inDoubt;
      if (signal?.aborted || isInDoubt || error instanceof Unavailable || error instanceof Busy) {
        this.#book(-byMs);
        this.#retryAt = now() + RETRY_MS;
      } else {
        // The run has ended or reached its limit.
        this.#endsAt = Infinity;
      }
    }
  }

  #book(byMs: number): void {
    this.#uncreditedMs -= byMs;
    this.#endsAt += byMs;
  }

  #count(): void {
    const at = now();
    if (this.#waits.size > 0) this.#uncreditedMs += at - this.#countedUntil;
    this.#countedUntil = at;
  }
}
