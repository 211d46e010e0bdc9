import { hasCode, Unauthorized } from "../common/errors.js";
import { now, timerMs } from "../common/time.js";
import type { Session } from "../transport/session.js";
import { type RevocationListener, Revocations } from "./revocations.js";
import type { LeaseState } from "./state.js";

/** The longest sleep, since timers stop during suspend. Shorter leases open no revocation stream. */
const MAX_SLEEP_MS = 250;
const RETRY_MS = 100;
const MAX_BATCH = 10_000;
const FINAL_ERRORS = ["lease_ended", "run_ended", "not_found", "forbidden"];

interface Renewal {
  lease: string;
  fence: number | null;
  expires_in_ms: number | null;
  grant: string | null;
  frozen?: string;
  error: string | null;
  reason: string | null;
}

/** Renews the leases of one run in batches, and reports their loss. Idle while there are none. */
export class Keeper implements RevocationListener {
  readonly #leases = new Map<string, LeaseState>();
  readonly #requests = new Set<AbortController>();
  #revocations: Revocations;
  #mayHaveMissedRevocation = false;
  #timer?: NodeJS.Timeout;
  #wakeAt = Infinity;

  /** Without `shared`, the run follows revocations with its own credential. */
  constructor(
    private readonly session: Session,
    private readonly shared?: Revocations,
  ) {
    this.#revocations = shared ?? new Revocations(session);
  }

  get leases(): LeaseState[] {
    return [...this.#leases.values()];
  }

  add(lease: LeaseState): void {
    this.#leases.set(lease.id, lease);
    this.#revocations.watch(lease, this);
    this.#wakeBy(Math.min(lease.renewAt, lease.deadline));
  }

  remove(lease: LeaseState, reason: string): void {
    if (!lease.reason()) lease.lose(reason);
    this.#revocations.unwatch(lease);
    if (!this.#leases.delete(lease.id) || this.#leases.size > 0) return;
    clearTimeout(this.#timer);
    this.#wakeAt = Infinity;
    for (const request of this.#requests) request.abort();
  }

  removeAll(reason: string): void {
    for (const lease of this.leases) this.remove(lease, reason);
  }

  onRevocation(id: string, reason: string): void {
    this.remove(this.#leases.get(id)!, reason);
  }

  onGap(): void {
    // The run's own stream would have been rejected if the run had ended.
    this.#mayHaveMissedRevocation = this.#revocations === this.shared;
  }

  onRejection(error: unknown): void {
    if (this.#revocations !== this.shared) return this.#onError(error);

    // A job outlives the token that has taken it, so it continues with a stream of its own.
    this.#revocations = new Revocations(this.session);
    for (const lease of this.leases) {
      this.shared.unwatch(lease);
      this.#revocations.watch(lease, this);
    }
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

    this.#revocations.open();
    if (this.#mayHaveMissedRevocation) void this.#checkRun(this.leases[0]!);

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
    const leases = batch.map(({ id, progress }) => ({ lease: id, progress }));
    try {
      const { body, sentAt } = await this.session.send<{ results: Renewal[] }>("POST", "/v1/leases/renew", {
        body: {
          leases,
          grants: batch.some((lease) => lease.needsGrant),
        },
        timeoutMs: Math.max(0, minimum(batch, (lease) => lease.deadline) - now()),
        signal: request.signal,
        urgent: true,
      });
      body.results.forEach((result, index) => this.#apply(result, sentAt, leases[index]?.progress));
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

  #apply(result: Renewal, sentAt: number, progress?: number): void {
    const lease = this.#leases.get(result.lease);
    if (!lease) return;
    if (result.error) {
      if (FINAL_ERRORS.includes(result.error)) this.remove(lease, result.reason ?? result.error);
    } else if (result.fence === lease.fence && result.expires_in_ms && (result.grant || !lease.needsGrant)) {
      lease.frozen = result.frozen;
      lease.renewed(sentAt, result.expires_in_ms, result.grant, progress);
    }
  }

  /** A job's run ends with its lease, and the cluster then rejects any read with its credential. */
  async #checkRun({ id }: LeaseState): Promise<void> {
    this.#mayHaveMissedRevocation = false;
    const request = new AbortController();
    this.#requests.add(request);
    try {
      await this.session.send("GET", `/v1/leases/${id}`, { signal: request.signal });
    } catch (error) {
      this.#onError(error);
    }
    this.#requests.delete(request);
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
