/** The reading and the storing of the fences stream. They are separate tasks, so that neither can stall the other. */
import type { Client } from "../../client.js";
import type { Engine } from "../write/engine.js";
import type { Realm } from "./fences.js";

/** A pool reconnects silently after a failover, so only a query reveals that stored events may be lost. */
const PROBE_INTERVAL_MS = 1000;
/** Nodes send a message at least every 15 s. */
const SILENCE_MS = 20_000;

export class Follower {
  lastEventAt: Date | undefined;
  #hasMessage = false;
  #hasFailed = false;
  #database: string | undefined;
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
    });
  }

  /** Reads the stream, starting with a snapshot, until the database needs another one. */
  async read(): Promise<void> {
    if (this.stop.aborted) return;
    const { signal } = (this.#stream = new AbortController());
    const warning = "the fences stream is silent, so revocations do not arrive; check the cluster";
    const silence = setInterval(() => this.engine.report(warning), SILENCE_MS);
    try {
      for await (const { events } of this.client.fences({ withdrawals: true, signal })) {
        silence.refresh();
        this.engine.pending.add(events);
        this.#hasMessage = true;
        this.#wake?.();
      }
    } finally {
      clearInterval(silence);
    }
  }

  /** Waits for a message or the next probe, and stores what has arrived. */
  async store(): Promise<void> {
    const { pending, pool } = this.engine;
    if (!this.#hasMessage && pending.isEmpty) await this.#nextMessage();
    if (this.stop.aborted) return;
    const hadMessage = this.#hasMessage;
    this.#hasMessage = false;
    try {
      for (let batches = pending.batches; batches > 0; batches--) {
        this.#noteDatabase(await pending.store(pool, this.realm));
      }
    } catch (error) {
      this.#hasFailed = true;
      pending.keepOnlyRevocations();
      throw error;
    }
    if (hadMessage) this.lastEventAt = new Date();
  }

  #noteDatabase(identity: string): void {
    if (this.#hasFailed || identity !== (this.#database ?? identity)) this.#stream?.abort();
    this.#database = identity;
    this.#hasFailed = false;
  }

  #nextMessage(): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, PROBE_INTERVAL_MS);
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}
