/** The tasks that keep a guard in step with its cluster. */
import { setTimeout as sleep } from "node:timers/promises";
import type { Pool } from "pg";
import type { Client } from "../client.js";
import { ApiError } from "../errors.js";
import { asRejection } from "./database.js";
import { type Realm, applyEvents } from "./fences.js";
import type { Keys } from "./keys.js";
import { deliverReceipts } from "./receipts.js";

const POLL_INTERVAL_MS = 500;
const MAX_BACKOFF_MS = 5000;
const SNAPSHOT_WAIT_MS = 5000;

export type Report = (message: string, cause: unknown) => void;

export class Background {
  lastEventAt: Date | undefined;
  readonly #stop = new AbortController();
  readonly #tasks: Promise<void>[] = [];

  constructor(
    private readonly pool: Pool,
    private readonly client: Client,
    private readonly keys: Keys,
    private readonly realm: Realm,
    private readonly report: Report,
  ) {}

  /** Refreshes periodically, because no request reveals that a key was removed. */
  refreshKeys(intervalMs: number): void {
    this.#repeat("refresh the cluster's keys", async () => {
      await this.#pause(intervalMs);
      if (!this.#stop.signal.aborted) await this.keys.refresh();
    });
  }

  sendReceipts(): void {
    this.#repeat("send receipts", async () => {
      const sent = await deliverReceipts(this.pool, this.client, this.realm, this.#stop.signal);
      if (!sent) await this.#pause(POLL_INTERVAL_MS);
    });
  }

  /** Resolves after the first message or a short wait. Rejects if the cluster rejects the token until then. */
  followFences(): Promise<void> {
    return new Promise((resolve, reject) => {
      void this.#pause(SNAPSHOT_WAIT_MS).then(resolve);
      this.#repeat("follow the fences stream", async () => {
        try {
          await this.#follow(resolve);
        } catch (cause) {
          if (cause instanceof ApiError && [401, 403].includes(cause.status ?? 0)) {
            reject(
              new Error("the cluster rejected the guard's token; use one with the `target` role", { cause }),
            );
          }
          throw cause;
        }
        await this.#pause(POLL_INTERVAL_MS);
      });
    });
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    await Promise.all(this.#tasks);
  }

  /** Starts with a snapshot, so no position needs to be stored, and a failure loses no event that matters. */
  async #follow(onMessage: () => void): Promise<void> {
    // Events are not signed. The refresh fails if the URL leads to another cluster.
    await this.keys.refresh();
    for await (const { events } of this.client.fences({ withdrawals: true, signal: this.#stop.signal })) {
      await this.#store(events);
      this.lastEventAt = new Date();
      onMessage();
    }
  }

  /** Retries after a lock timeout, because a new snapshot would need even more locks. */
  async #store(events: object[]): Promise<void> {
    while (!this.#stop.signal.aborted) {
      try {
        return await applyEvents(this.pool, this.realm, events);
      } catch (error) {
        if (asRejection(error)?.code !== "busy") throw error;
        this.report("a slow transaction delays the fences stream; retrying", error);
        await this.#pause(POLL_INTERVAL_MS);
      }
    }
  }

  #repeat(purpose: string, step: () => Promise<void>): void {
    const loop = async () => {
      let failures = 0;
      while (!this.#stop.signal.aborted) {
        try {
          await step();
          failures = 0;
        } catch (error) {
          if (!this.#stop.signal.aborted) this.report(`failed to ${purpose}; retrying`, error);
          await this.#pause(Math.min(POLL_INTERVAL_MS * 2 ** failures++, MAX_BACKOFF_MS));
        }
      }
    };
    this.#tasks.push(loop());
  }

  /** Returns early when the guard closes. */
  #pause(ms: number): Promise<void> {
    return sleep(ms, undefined, { signal: this.#stop.signal }).catch(() => undefined);
  }
}
