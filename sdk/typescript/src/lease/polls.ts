/**
 * Long polls that all of a client's waiting leases and jobs share.
 *
 * Time is divided into rounds, and every poll ends with its round. A new waiter gets a further poll, because restarting
 * one would flag its other waiters as away. The next round merges them into chunks in the order of arrival. A grant
 * then ends only one chunk's poll, so a handoff costs the same however many are waiting.
 */
import { Busy, OutcomeUnknown, Unavailable } from "../common/errors.js";
import { backoffMs, now, sleep, timerMs } from "../common/time.js";
import type { LeaseInfo, Problem } from "../common/types.js";
import { ForeignResponse } from "../transport/call.js";
import type { Session } from "../transport/session.js";

export const POLL_PATH = "/v1/leases/poll";
/**
 * With `PATIENCE_MS`, this is below the 6 s for which a waiter keeps its position without a poll, so even a poll that
 * never reaches its node is replaced in time.
 */
const ROUND_MS = 3000;
export const PATIENCE_MS = 2000;
/** The time for which the polls of a round can return before the next one starts. */
const MERGE_MS = 100;
const CHUNK = 100;
/** Beyond this many polls that a merge would save, new waiters are collected for `PACE_MS` first. */
const MAX_SPARE_POLLS = 8;
const PACE_MS = 250;

export interface PolledLease {
  lease: string;
  state: "held" | "ended" | "waiting";
  /** A held lease with its first grant. */
  granted?: LeaseInfo;
  error?: Problem;
  queue_position?: number;
  blocker?: { run_name: string; scope: string };
  is_extended?: boolean;
}

/** `dropped` means that the shared polls cannot serve the lease, so that the caller must poll by itself. */
type Outcome = PolledLease | "dropped";

interface Waiter {
  lease: string;
  poll?: Poll;
  resolve: (outcome: Outcome) => void;
}

/** The requests for one chunk during one round. */
interface Poll {
  waiters: Waiter[];
  endsAt: number;
  controller: AbortController;
}

/** A lease that is polled until `stop` is called. */
export interface Polled {
  /** Throws the signal's reason. Returns `undefined` if the lease still waits at `until`. */
  outcome(until: number, signal?: AbortSignal): Promise<Outcome | undefined>;
  /** If the lease still waits, this closes its poll, so that the cluster does not grant a lease that nobody waits for. */
  stop(): void;
}

/** Returns whether a later poll can succeed, which it cannot if a proxy rejects the route. */
export function isOutage(error: unknown): boolean {
  const isUnserved = error instanceof Unavailable || error instanceof Busy || error instanceof OutcomeUnknown;
  return isUnserved && !(error.cause instanceof ForeignResponse && error.cause.status < 500);
}

const pollers = new WeakMap<Session, Poller>();

export class Poller {
  /** In the order of arrival. */
  readonly #waiters = new Set<Waiter>();
  readonly #polls = new Set<Poll>();
  #roundEndsAt = -Infinity;
  #startedAt = -Infinity;
  #timer?: NodeJS.Timeout;

  /** Returns the poller that all waits with this credential share. */
  static of(session: Session): Poller {
    if (!pollers.has(session)) pollers.set(session, new Poller(session));
    return pollers.get(session)!;
  }

  private constructor(private readonly session: Session) {}

  add(lease: string): Polled {
    let outcome: Outcome | undefined;
    let wake = () => {};
    const waiter: Waiter = { lease, resolve: (value) => ((outcome = value), wake()) };
    this.#waiters.add(waiter);
    this.#schedule();

    return {
      outcome: async (until, signal) => {
        if (!outcome && !signal?.aborted) {
          const woken = new Promise<void>((resolve) => (wake = () => resolve()));
          const timer = setTimeout(wake, timerMs(until - now()));
          signal?.addEventListener("abort", wake);
          await woken;
          clearTimeout(timer);
          signal?.removeEventListener("abort", wake);
        }
        signal?.throwIfAborted();
        return outcome;
      },
      stop: () => {
        if (!this.#waiters.delete(waiter)) return;
        waiter.poll?.controller.abort();
        this.#schedule();
      },
    };
  }

  #schedule(): void {
    clearTimeout(this.#timer);
    if (this.#waiters.size === 0) return;
    const nextAt = this.#startPolls();
    this.#timer = setTimeout(() => this.#schedule(), Math.ceil(timerMs(nextAt - now())));
  }

  /** Starts polls for the waiters that have none, or puts that off. Returns when to call this again. */
  #startPolls(): number {
    const at = now();
    if (at >= this.#roundEndsAt) {
      const isMerging = [...this.#polls].some(({ endsAt }) => endsAt === this.#roundEndsAt);
      if (isMerging && at < this.#roundEndsAt + MERGE_MS) return this.#roundEndsAt + MERGE_MS;
      this.#roundEndsAt = at + ROUND_MS;
    } else if (this.#polls.size > this.#waiters.size / CHUNK + MAX_SPARE_POLLS) {
      if (at < this.#startedAt + PACE_MS) return this.#startedAt + PACE_MS;
    }

    const idle = [...this.#waiters].filter(({ poll }) => !poll);
    for (let start = 0; start < idle.length; start += CHUNK) {
      const waiters = idle.slice(start, start + CHUNK);
      this.#startedAt = at;
      void this.#run({ waiters, endsAt: this.#roundEndsAt, controller: new AbortController() });
    }
    return this.#roundEndsAt;
  }

  async #run(poll: Poll): Promise<void> {
    const { signal } = poll.controller;
    this.#polls.add(poll);
    for (const waiter of poll.waiters) waiter.poll = poll;

    let failures = 0;
    do {
      const node = this.session.nodes.preferred;
      const hasFailed = await this.#send(poll).catch(
        (error) => !signal.aborted && this.#onError(poll, error),
      );
      if (hasFailed) {
        this.session.nodes.avoid(node);
        await sleep(backoffMs(failures++));
      }
      poll.waiters = poll.waiters.filter((waiter) => this.#waiters.has(waiter));
    } while (poll.waiters.length > 0 && now() < poll.endsAt && !signal.aborted);

    this.#polls.delete(poll);
    for (const waiter of poll.waiters) waiter.poll = undefined;
    this.#schedule();
  }

  /** Polls once, and returns whether the node has ended the poll early because it is shutting down. */
  async #send({ waiters, endsAt, controller }: Poll): Promise<boolean> {
    const waitMs = Math.max(1, Math.ceil(endsAt - now()));
    const { body } = await this.session.send<{ results: PolledLease[] }>("POST", POLL_PATH, {
      body: { leases: [...new Set(waiters.map(({ lease }) => lease))], wait_ms: waitMs },
      prefer: "early-grant",
      readOnly: true,
      waitMs,
      timeoutMs: PATIENCE_MS,
      signal: controller.signal,
    });

    const results = new Map(body.results.map((result) => [result.lease, result]));
    for (const waiter of waiters) {
      const result = results.get(waiter.lease);
      // The token may have been replaced by another principal's. The run's own credential still works.
      const isForeign = ["not_found", "forbidden"].includes(result?.error?.error ?? "");
      if (result) this.#resolve(waiter, isForeign ? "dropped" : result);
    }
    return results.size === 0 && now() < endsAt - MERGE_MS;
  }

  /** Returns whether a retry can overcome the error. Otherwise, drops the poll's waiters. */
  #onError({ waiters }: Poll, error: unknown): boolean {
    if (isOutage(error)) return true;
    for (const waiter of waiters) this.#resolve(waiter, "dropped");
    return false;
  }

  #resolve(waiter: Waiter, outcome: Outcome): void {
    if (this.#waiters.delete(waiter)) waiter.resolve(outcome);
  }
}
