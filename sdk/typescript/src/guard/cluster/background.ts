/** The tasks that keep a guard in step with its cluster. */
import { setTimeout as sleep } from "node:timers/promises";
import type { Client } from "../../client.js";
import { ApiError } from "../../common/errors.js";
import type { Engine } from "../write/engine.js";
import { Delivery } from "./delivery.js";
import type { Realm } from "./fences.js";
import { Follower } from "./follower.js";
import type { Keys } from "./keys.js";

/** The pause before a retry, and the time for which receipts collect between two batches. */
const PAUSE_MS = 500;
const MAX_BACKOFF_MS = 5000;
const SNAPSHOT_WAIT_MS = 5000;
const TOKEN_REJECTED =
  "the cluster rejected the guard's token, so revocations do not arrive; put a new `target` token " +
  "into the client's directory, or restart the service with it";

export type Report = (message: string, cause?: unknown) => void;

export class Background {
  readonly #follower: Follower;
  readonly #stop = new AbortController();
  readonly #tasks: Promise<void>[] = [];

  constructor(
    private readonly engine: Engine,
    private readonly client: Client,
    private readonly keys: Keys,
    private readonly realm: Realm,
  ) {
    // The fences of a recreated cluster must not be stored as those of the old one.
    client.session.cluster = keys.cluster;
    this.#follower = new Follower(engine, client, realm, this.#stop.signal);
  }

  get lastEventAt(): Date | undefined {
    return this.#follower.lastEventAt;
  }

  /** Refreshes periodically, because no request reveals that a key was removed. */
  refreshKeys(intervalMs: number): void {
    this.#repeat("refresh the cluster's keys", async () => {
      await this.#pause(intervalMs);
      if (!this.#stop.signal.aborted) await this.keys.refresh();
    });
  }

  sendReceipts(): void {
    const { activity } = this.engine;
    const { signal } = this.#stop;
    const delivery = new Delivery(this.engine, this.client, this.realm, signal);
    signal.addEventListener("abort", () => activity.wake());
    this.#repeat("send receipts", async () => {
      const { count } = activity;
      const backlog = await delivery.sendBatch();
      if (backlog === "more") return;
      await this.#pause(PAUSE_MS);
      // The process that has claimed a receipt may die.
      if (backlog === "none" && !signal.aborted) await activity.after(count);
    });
  }

  /** Resolves after the first message or a short wait. Rejects if the cluster rejects the token until then. */
  followFences(): Promise<void> {
    this.engine.follower = this.#follower;
    return new Promise((resolve, reject) => {
      void this.#pause(SNAPSHOT_WAIT_MS).then(resolve);
      this.#repeat("store the fences stream in the database", async () => {
        await this.#follower.store();
        if (this.lastEventAt) resolve();
      });
      this.#repeat("follow the fences stream", async () => {
        try {
          // Events are not signed. The refresh fails if the URL leads to another cluster.
          await this.keys.refresh();
          await this.#follower.read();
        } catch (cause) {
          if (cause instanceof ApiError && [401, 403].includes(cause.status ?? 0)) {
            reject(
              new Error("the cluster rejected the guard's token; use one with the `target` role", { cause }),
            );
          }
          throw cause;
        }
        if (!this.#follower.recovery) await this.#pause(PAUSE_MS);
      });
    });
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    await Promise.all(this.#tasks);
  }

  #repeat(purpose: string, step: () => Promise<void>): void {
    const loop = async () => {
      let failures = 0;
      while (!this.#stop.signal.aborted) {
        try {
          await step();
          failures = 0;
        } catch (error) {
          if (this.#stop.signal.aborted) return;
          const isRejected = error instanceof ApiError && error.status === 401;
          this.engine.report(isRejected ? TOKEN_REJECTED : `failed to ${purpose}; retrying`, error);
          await this.#pause(Math.min(PAUSE_MS * 2 ** failures++, MAX_BACKOFF_MS));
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
