import { Conflict, fromProblem, LeaseLost } from "../common/errors.js";
import { now, sleep } from "../common/time.js";
import type { LeaseInfo } from "../common/types.js";
import type { Reply } from "../transport/call.js";
import type { Session } from "../transport/session.js";
import type { Lifetime } from "./lifetime.js";
import { isOutage, PATIENCE_MS, Poller } from "./polls.js";
import { LATE_MS, RETRY_MS, warnAbandoned, warnMissedTurn } from "./queueing.js";

/** With `PATIENCE_MS`, this replaces a poll without a response before the waiter loses its position. */
const POLL_MS = 2000;
/** The time after which a request that polls by itself tries the shared polls again. */
const ALONE_MS = 30_000;

/** The parts of a run that a wait needs. */
export interface WaitingRun {
  session: Session;
  /** The credential for the shared polls. The creator's serves all of its runs. */
  polling: Session;
  /** Set if the client credits the run's waits. */
  lifetime?: Lifetime;
}

/**
 * Returns whether a lease has as much time left as it would have before any renewal. Its holder may block the event loop
 * for half of the TTL at once, and no renewal would then be sent.
 */
function lastsLongEnough({ body, sentAt }: Reply<LeaseInfo>): boolean {
  return sentAt + body.expires_in_ms - now() >= (2 / 3) * body.ttl_ms;
}

/** One caller's wait for a lease, which can take several requests. */
export class Wait {
  /** The lease, if a shared poll has returned it with its first grant. */
  #early?: LeaseInfo;

  constructor(
    private readonly run: WaitingRun,
    private readonly scope: string,
    private readonly deadline: number,
    private readonly signal?: AbortSignal,
  ) {}

  get leftMs(): number {
    return Math.max(0, this.deadline - now());
  }

  /** Warns that the request has lost its queue position, unless it has no time to queue again. */
  noteAbandoned(): void {
    if (this.leftMs > 0) warnAbandoned(this.scope);
  }

  /** Warns that a lease has expired before its first renewal, unless the request has no time to queue again. */
  noteMissedTurn(): void {
    if (this.leftMs > 0) warnMissedTurn(this.scope);
  }

  /** Returns a queued lease once it is held. */
  async forGrant(queued: Reply<LeaseInfo>, grant?: boolean): Promise<Reply<LeaseInfo>> {
    this.run.lifetime?.beginWait(this);
    let lease = queued.body;
    while (lease.state === "waiting")
      lease = (await this.#pollTogether(lease)) ?? (await this.#pollAlone(lease));
    if (lease.abandoned) {
      const detail = `the request for ${lease.id} has lost its place in the queue`;
      throw fromProblem({
        status: 409,
        error: "write_set_conflict",
        category: "conflict",
        detail,
        retryable: true,
        resolver: "wait",
        abandoned: true,
      });
    }
    if (lease.reason === "released")
      throw new Conflict("canceled", `the request for ${lease.id} was canceled`);
    if (lease.reason === "run_ended") throw new Conflict("run_ended", "the run has ended; create a new one");
    if (lease.state === "ended") throw new LeaseLost(lease.id, lease.reason ?? "ended");

    // This comes first, because the run's end can cut the renewed TTL short.
    await this.end();
    const early = { body: lease, sentAt: queued.sentAt };
    if (lease === this.#early && lastsLongEnough(early)) return early;

    const options = { body: { grant }, timeoutMs: this.#timeoutMs, urgent: true, signal: this.signal };
    const { body, sentAt } = await this.run.session.send<LeaseInfo>(
      "POST",
      `/v1/leases/${lease.id}/renew`,
      options,
    );
    return {
      body: { ...body, previous: lease.previous.length > 0 ? lease.previous : body.previous },
      sentAt,
    };
  }

  /** Credits the run with the time that it has waited. */
  async end(): Promise<void> {
    const { lifetime } = this.run;
    if (lifetime?.endWait(this) && !this.signal?.aborted) await lifetime.credit(this.signal);
  }

  get #timeoutMs(): number {
    return this.run.session.nodes.timeoutMs + this.leftMs;
  }

  /** Returns `undefined` if the shared polls cannot serve the lease or are overdue. */
  async #pollTogether(lease: LeaseInfo): Promise<LeaseInfo | undefined> {
    const { polling, lifetime } = this.run;
    const [polled, until] = [Poller.of(polling).add(lease.id), this.deadline + LATE_MS];
    try {
      while (now() < until) {
        const outcome = await polled.outcome(Math.min(until, lifetime?.dueAt ?? Infinity), this.signal);
        if (outcome === "dropped") break;
        if (outcome?.error) throw fromProblem(outcome.error);
        this.#early = outcome?.granted;
        if (outcome) return this.#early ?? { ...lease, state: "held" };
        await lifetime?.creditIfDue(this.signal);
      }
      return undefined;
    } finally {
      polled.stop();
    }
  }

  async #pollAlone(queued: LeaseInfo): Promise<LeaseInfo> {
    const { session, lifetime } = this.run;
    const path = `/v1/leases/${queued.id}?wait_ms=${POLL_MS}`;
    let lease = queued;
    for (const until = now() + ALONE_MS; lease.state === "waiting" && now() < until;) {
      await lifetime?.creditIfDue(this.signal);
      const options = { waitMs: POLL_MS, timeoutMs: PATIENCE_MS, signal: this.signal };
      const node = session.nodes.preferred;
      try {
        lease = (await session.send<LeaseInfo>("GET", path, options)).body;
      } catch (error) {
        if (!isOutage(error) || now() >= this.deadline + session.nodes.timeoutMs) throw error;
        session.nodes.avoid(node);
        await sleep(RETRY_MS, this.signal);
      }
    }
    return lease;
  }
}
