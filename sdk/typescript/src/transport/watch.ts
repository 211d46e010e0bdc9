import type { WatchEvent } from "../common/types.js";
import type { Session } from "./session.js";
import { type Batch, follow } from "./stream.js";
import { withQuery } from "./wire.js";

/** The options of an event stream. */
export interface StreamOptions {
  /** The revision to continue after. */
  after?: string;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

/** An open stream of events. Leaving its `for await` loop closes it. */
export class Watch implements AsyncIterable<WatchEvent> {
  /** The last revision whose events have all been delivered. */
  revision: string | undefined;
  readonly #closed = new AbortController();
  readonly #batches: AsyncGenerator<Batch<WatchEvent>, void>;

  /** @internal */
  static async open(session: Session, scope: string | undefined, options: StreamOptions): Promise<Watch> {
    const watch = new Watch(session, scope, options);
    watch.revision = (await watch.#batches.next()).value?.revision;
    return watch;
  }

  private constructor(session: Session, scope: string | undefined, { after, signal }: StreamOptions) {
    this.#batches = follow(session, withQuery("/v1/watch", { scope }), {
      after,
      signal: signal ? AbortSignal.any([signal, this.#closed.signal]) : this.#closed.signal,
      announceOpen: true,
    });
  }

  /** Yields the events in order. */
  async *[Symbol.asyncIterator](): AsyncGenerator<WatchEvent, void> {
    for await (const { events, revision } of this.#batches) {
      yield* events.slice(0, -1);
      this.revision = revision;
      yield* events.slice(-1);
    }
  }

  /** Ends the stream. */
  close(): void {
    this.#closed.abort();
  }
}
