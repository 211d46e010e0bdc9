/** The reading and the storing of the fences stream. They are separate tasks, so that neither can stall the other. */
import type { Client } from "../../client.js";
import type { Engine } from "../write/engine.js";
import type { Realm } from "./fences.js";

/** A pool reconnects silently after a failover, so only a query reveals that stored events may be lost. */
const CHECK_INTERVAL_MS = 1000;
/** The longest time for which writes wait for the snapshot that replaces lost events. */
const SNAPSHOT_WAIT_MS = 5000;
/** Nodes send a message at least every 15 s. */
const SILENCE_MS = 20_000;

export class Follower {
  lastEventAt: Date | undefined;
  #hasMessage = false;
  #hasFailed = false;
  #instance: string | undefined;
  #checkedAt = 0;
  /** Set from a change of the database until it has a new snapshot. */
  #recovery: PromiseWithResolvers<void> | undefined;
  /** The recovery whose snapshot has arrived. */
  #recovered: PromiseWithResolvers<void> | undefined;
  #stream: AbortController | undefined;
  #wake: (() => void) | undefined;

  constructor(
    private readonly engine: Engine,
    private readonly client: Client,
    private readonly realm: Realm,
    private readonly stop: AbortSignal,
  ) {
    stop.addEventListener("abort", () => {
      this.#stream?.abort();
      this.#wake?.();
      this.#recovery?.resolve();
    });
  }

  /** Set while the database may lack events. A write waits for it. */
  get recovery(): Promise<void> | undefined {
    return this.#recovery?.promise;
  }

  /** Whether the next write must call `check`. Nothing asks the database while the guard is idle. */
  get isCheckDue(): boolean {
    return this.#instance !== undefined && performance.now() - this.#checkedAt > CHECK_INTERVAL_MS;
  }

  /** Takes the `instance` of `describe_database`, and returns whether that database has the stored events. */
  check(instance: string): boolean {
    if (instance !== (this.#instance ?? instance)) this.#recover();
    this.#instance = instance;
    this.#checkedAt = performance.now();
    return !this.#recovery;
  }

  /** Reads the stream, starting with a snapshot, until the database needs another one. */
  async read(): Promise<void> {
    if (this.stop.aborted) return;
    const { signal } = (this.#stream = new AbortController());
    const recovery = this.#recovery;
    const warning = "the fences stream is silent, so revocations do not arrive; check the cluster";
    const silence = setInterval(() => this.engine.report(warning), SILENCE_MS);
    try {
      for await (const { events } of this.client.fences({ withdrawals: true, signal })) {
        silence.refresh();
        this.engine.pending.add(events);
        this.#recovered = recovery;
        this.#hasMessage = true;
        this.#wake?.();
      }
    } finally {
      clearInterval(silence);
    }
  }

  /** Waits for a message, and stores what has arrived. */
  async store(): Promise<void> {
    const { pending, pool, activity } = this.engine;
    if (!this.#hasMessage && pending.isEmpty && !this.#hasFailed && !this.stop.aborted) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    if (this.stop.aborted) return;
    const [hadMessage, recovered] = [this.#hasMessage, this.#recovered];
    this.#hasMessage = false;

    // A heartbeat needs no query, but an empty snapshot does, which shows that the database works.
    const isHeartbeat = pending.isEmpty && this.lastEventAt && !this.#hasFailed && !this.#recovery;
    try {
      for (let batches = isHeartbeat ? 0 : pending.batches; batches > 0; batches--) {
        this.check(await pending.store(pool, this.realm));
        // The events of the outage are gone, except for the revocations.
        if (this.#hasFailed) this.#stream?.abort();
        this.#hasFailed = false;
        activity.note();
      }
    } catch (error) {
      this.#hasFailed = true;
      pending.keepOnlyRevocations();
      throw error;
    }
    recovered?.resolve();
    if (hadMessage) this.lastEventAt = new Date();
  }

  #recover(): void {
    const recovery = Promise.withResolvers<void>();
    const timer = setTimeout(recovery.resolve, SNAPSHOT_WAIT_MS).unref();
    void recovery.promise.then(() => {
      clearTimeout(timer);
      if (this.#recovery === recovery) this.#recovery = undefined;
    });
    this.#recovery = recovery;
    this.#stream?.abort();
  }
}
