import { now } from "../common/time.js";
import { Session } from "../transport/session.js";
import { follow } from "../transport/stream.js";
import type { LeaseState } from "./state.js";

const MAX_RECENT = 1024;

interface Revocation {
  lease: string;
  reason: string;
}

export interface RevocationListener {
  onRevocation(lease: string, reason: string): void;
  /** The stream is complete from now on, but may have missed an earlier revocation. */
  onGap(): void;
  /** The cluster has rejected the stream, which does not reconnect. */
  onRejection(error: unknown): void;
}

const sharedByClient = new WeakMap<Session, Revocations>();

/** One stream of a tenant's revocations. It closes with the last watched lease, so that an idle process can exit. */
export class Revocations {
  readonly #listeners = new Map<string, RevocationListener>();
  /** A revocation can overtake the response that grants its lease. */
  readonly #recent = new Map<string, { reason: string; receivedAt: number }>();
  /** A revocation from before this time may be missing from `#recent`. */
  #completeSince = -Infinity;
  #stream?: AbortController;

  constructor(private readonly session: Session) {}

  /** Returns the stream for the jobs that a client takes with its current token. Its next may be another tenant's. */
  static sharedBy(client: Session): Revocations {
    if (sharedByClient.get(client)?.session.token !== client.token)
      sharedByClient.set(client, new Revocations(new Session(client.nodes, client.token)));
    return sharedByClient.get(client)!;
  }

  watch({ id, requestedAt }: LeaseState, listener: RevocationListener): void {
    this.#listeners.set(id, listener);

    const earlier = this.#recent.get(id);
    if (earlier) listener.onRevocation(id, earlier.reason);
    else if (requestedAt <= this.#completeSince) listener.onGap();
  }

  unwatch({ id }: LeaseState): void {
    this.#listeners.delete(id);
    if (this.#listeners.size > 0) return;

    this.#stream?.abort();
    this.#stream = undefined;
  }

  open(): void {
    if (this.#stream) return;
    this.#stream = new AbortController();
    void this.#follow(this.#stream.signal);
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const options = { signal, resumable: false, onConnect: () => this.#onConnect() };
    try {
      for await (const { events } of follow<Revocation>(this.session, "/v1/revocations", options)) {
        for (const event of events) this.#onRevocation(event);
      }
    } catch (error) {
      for (const listener of new Set(this.#listeners.values())) listener.onRejection(error);
    }
  }

  /** A node replays only the latest revocations, and can lose those in a restart. */
  #onConnect(): void {
    this.#completeSince = now();
    for (const listener of this.#listeners.values()) listener.onGap();
  }

  #onRevocation({ lease, reason }: Revocation): void {
    this.#recent.set(lease, { reason, receivedAt: now() });
    if (this.#recent.size > MAX_RECENT) {
      const [oldest, { receivedAt }] = this.#recent.entries().next().value!;
      this.#recent.delete(oldest);
      this.#completeSince = Math.max(this.#completeSince, receivedAt);
    }

    this.#listeners.get(lease)?.onRevocation(lease, reason);
  }
}
