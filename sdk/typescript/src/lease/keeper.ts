import { hasCode, Unauthorized } from "../errors.js";
import { now, timerMs } from "../time.js";
import type { Session } from "../transport/session.js";
import { follow } from "../transport/stream.js";
import type { LeaseState } from "./state.js";

/** The longest sleep, since timers stop during suspend. Shorter leases open no revocation stream. */
const MAX_SLEEP_MS = 250;
const RETRY_MS = 100;
const MAX_BATCH = 10_000;
const MAX_RECENT_REVOCATIONS = 1024;
const FINAL_ERRORS = ["lease_ended", "run_ended", "not_found", "forbidden"];

interface Renewal {
  lease: string;
  fence: number | null;
  expires_in_ms: number | null;
  grant: string | null;
  error: string | null;
  reason: string | null;
}

/** Renews the leases of one run in batches, and reports their loss. Idle while there are none. */
export class Keeper {
  readonly #leases = new Map<string, LeaseState>();
  /** A revocation can overtake the response that grants its lease. */
  readonly #recentRevocations = new Map<string, string>();
  readonly #requests = new Set<AbortController>();
  #stream?: AbortController;
  #timer?: NodeJS.Timeout;
  #wakeAt = Infinity;

  constructor(private readonly session: Session) {}

  get leases(): LeaseState[] {
    return [...this.#leases.values()];
  }

  add(lease: LeaseState): void {
    const revoked = this.#recentRevocations.get(lease.id);
    if (revoked) return lease.lose(revoked);
    this.#leases.set(lease.id, lease);
    this.#wakeBy(Math.min(lease.renewAt, lease.deadline));
  }

  remove(lease: LeaseState, reason: string): void {
    if (!lease.reason()) lease.lose(reason);
    if (!this.#leases.delete(lease.id) || this.#leases.size > 0) return;
    clearTimeout(this.#timer);
    this.#wakeAt = Infinity;
    for (const request of this.#requests) request.abort();
    this.#stream?.abort();
    this.#stream = undefined;
  }

  removeAll(reason: string): void {
    for (const lease of this.leases) this.remove(lease, reason);
  }

  #wakeBy(time: number): void {
    if (time >= this.#wakeAt || this.#leases.size === 0) return;
    clearTimeout(this.#timer);
    const at = now();
    this.#wakeAt = Math.min(time, at + MAX_SLEEP_MS);
    this.#timer = setTimeout(() => this.#tick(), timerMs(this.#wakeAt - at));
  }

  #tick(): void {
    this.#wakeAt = Infinity;
    const at = now();
    for (const lease of this.#leases.values()) {
      const reason = lease.reason(at);
      if (reason) this.remove(lease, reason);
    }
    if (this.#leases.size === 0) return;
    if (!this.#stream) void this.#followRevocations();
    const idle = this.leases.filter((lease) => !lease.renewing);
    const due = idle.filter((lease) => lease.renewAt <= at);
    if (due.length > 0) {
      // Leases that would be due around the next request join this one, so that their schedules merge.
      const horizon = at + 1.5 * minimum(due, (lease) => lease.intervalMs);
      void this.#renew(idle.filter((lease) => lease.renewAt <= horizon).slice(0, MAX_BATCH));
    }
    this.#wakeBy(
      minimum(this.leases, (lease) => Math.min(lease.deadline, lease.renewing ? Infinity : lease.renewAt)),
    );
  }

  async #renew(batch: LeaseState[]): Promise<void> {
    const request = new AbortController();
    this.#requests.add(request);
    for (const lease of batch) lease.renewing = true;
    try {
      const { body, sentAt } = await this.session.send<{ results: Renewal[] }>("POST", "/v1/leases/renew", {
        body: {
          leases: batch.map(({ id, progress }) => ({ lease: id, progress })),
          grants: batch.some((lease) => lease.needsGrant),
        },
        timeoutMs: Math.max(0, minimum(batch, (lease) => lease.deadline) - now()),
        signal: request.signal,
        urgent: true,
      });
      for (const result of body.results) this.#apply(result, sentAt);
    } catch (error) {
      this.#onError(error);
    }
    this.#requests.delete(request);
    const earliest = now() + RETRY_MS;
    for (const lease of batch) {
      lease.renewing = false;
      lease.renewAt = Math.max(lease.renewAt, earliest);
    }
    this.#wakeBy(minimum(batch, (lease) => lease.renewAt));
  }

  #apply(result: Renewal, sentAt: number): void {
    const lease = this.#leases.get(result.lease);
    if (!lease) return;
    if (result.error) {
      if (FINAL_ERRORS.includes(result.error)) this.remove(lease, result.reason ?? result.error);
    } else if (result.fence === lease.fence && result.expires_in_ms && (result.grant || !lease.needsGrant)) {
      lease.renewed(sentAt, result.expires_in_ms, result.grant);
    }
  }

  async #followRevocations(): Promise<void> {
    const { signal } = (this.#stream = new AbortController());
    const stream = follow<{ lease: string; reason: string }>(this.session, "/v1/revocations", {
      signal,
      resumable: false,
    });
    try {
      for await (const { events } of stream) {
        for (const { lease, reason } of events) this.#onRevocation(lease, reason);
      }
    } catch (error) {
      this.#onError(error);
    }
  }

  #onRevocation(id: string, reason: string): void {
    const lease = this.#leases.get(id);
    if (lease) return this.remove(lease, reason);
    const recent = this.#recentRevocations.set(id, reason);
    if (recent.size > MAX_RECENT_REVOCATIONS) recent.delete(recent.keys().next().value!);
  }

  /** Only an error about the run or its credential ends the leases. After others, their deadlines decide. */
  #onError(error: unknown): void {
    if (isRunOver(error)) this.removeAll("run_ended");
    else if (error instanceof Unauthorized) this.removeAll(error.code);
  }
}

export function isRunOver(error: unknown): boolean {
  return hasCode(error, "run_ended", "credential_expired", "credential_revoked");
}

function minimum(leases: LeaseState[], value: (lease: LeaseState) => number): number {
  return leases.reduce((least, lease) => Math.min(least, value(lease)), Infinity);
}
