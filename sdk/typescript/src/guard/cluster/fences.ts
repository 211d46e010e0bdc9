/** Storage of the fences stream, so that revoked leases and withdrawn approvals fail before they expire. */
import type { Pool } from "pg";
import type { FenceEvent, PolicyChange, Withdrawal } from "../../common/types.js";
import { call } from "../database/calls.js";
import { DEADLINE_MS, callAlone } from "../database/transactions.js";
import type { Refusal } from "../database/verdict.js";
import type { Attempt } from "../write/attempt.js";
import { freezeReason } from "./freezes.js";

/** Longer than any grant or approval statement is valid. */
const RETENTION_MS = 2 * 3_600_000;
/** Lets a large snapshot meet the deadline. */
const MAX_BATCH_EVENTS = 2000;

export interface Realm {
  cluster: string;
  tenant: string;
}

type StreamEvent = FenceEvent | Withdrawal;

/** The events that the stream has delivered and the database has not yet stored. */
export class PendingEvents {
  readonly #entries = new Map<string, { event: StreamEvent; receivedAt: number }>();
  /** The version of the policies, and the freezes. They are never stored, because each snapshot has them. */
  #policy = 0;
  #freezes: PolicyChange["freezes"];

  get isEmpty(): boolean {
    return this.#entries.size === 0;
  }

  /** The number of calls of `store` that cover the current events. */
  get batches(): number {
    return Math.ceil(this.#entries.size / MAX_BATCH_EVENTS) || 1;
  }

  add(events: (StreamEvent | PolicyChange)[]): void {
    for (const event of events) {
      if ("policy" in event) {
        this.#policy = event.policy;
        this.#freezes = event.freezes;
        continue;
      }
      const id = "withdrawn" in event ? event.withdrawn : event.lease;
      const known = this.#entries.get(id)?.event;
      // The snapshot of a lagging node can show a revoked lease as held.
      if (id && !(known && revokes(known))) this.#entries.set(id, { event, receivedAt: performance.now() });
    }
  }

  /** Returns the refusal that the database will give an attempt once it has these events, if any. */
  refusalOf({ grant, approval }: Attempt): Refusal | undefined {
    const event = this.#entries.get(grant.lease)?.event as FenceEvent | undefined;
    if (event?.end_fence && revokes(event) && event.end_fence > grant.fence) {
      return {
        verdict: "refused",
        error: "stale_fence",
        fence: grant.fence,
        newer: { fence: event.end_fence },
      };
    }
    const frozen = freezeReason(grant, this.#freezes);
    if (frozen) return { verdict: "refused", error: "grant_expired", frozen };
    if ((grant.policy ?? 0) < this.#policy)
      return { verdict: "refused", error: "grant_expired", policy: true };
    if (!approval?.approval || !this.#entries.has(approval.approval)) return undefined;
    return { verdict: "refused", error: "approval_expired", withdrawn: true };
  }

  /** Stores a batch, which may be empty. Returns a value that changes with the server, or if the tables are recreated. */
  async store(pool: Pool, realm: Realm): Promise<string> {
    const batch = [...this.#entries].slice(0, MAX_BATCH_EVENTS);
    const identity = await storeEvents(
      pool,
      realm,
      batch.map(([, { event }]) => event),
    );
    for (const [id, entry] of batch) if (this.#entries.get(id) === entry) this.#entries.delete(id);
    return identity;
  }

  /** Limits the memory that an outage takes. The snapshot after it has the other events that matter. */
  keepOnlyRevocations(): void {
    for (const [id, { event, receivedAt }] of this.#entries) {
      if (!revokes(event) || performance.now() - receivedAt > RETENTION_MS) this.#entries.delete(id);
    }
  }
}

function revokes(event: StreamEvent): boolean {
  return "withdrawn" in event || (event.ended ?? "released") !== "released";
}

function storeEvents(pool: Pool, { cluster, tenant }: Realm, events: StreamEvent[]): Promise<string> {
  const named = { of_cluster: cluster, of_tenant: tenant, events: JSON.stringify(events) };
  return callAlone(pool, call("ringfence.store_events", named), DEADLINE_MS);
}
