/** Transactions that overlap share one connection, so they can only commit together, when the last one does. */
import type { QueryResult } from "pg";

/** The others may be waiting for the commit, as when a helper commits inside its caller's transaction. */
const MAX_SILENCE_MS = 5000;

export class CommitGroup {
  readonly #commit = Promise.withResolvers<QueryResult>();
  readonly result: Promise<QueryResult> = this.#commit.promise;
  readonly #timer: NodeJS.Timeout;

  /** `onSilence` is called if the open transactions send no statement for some time. */
  constructor(onSilence: () => void) {
    this.#timer = setTimeout(onSilence, MAX_SILENCE_MS);
  }

  noteStatement(): void {
    this.#timer.refresh();
  }

  end(result: Promise<QueryResult>): void {
    clearTimeout(this.#timer);
    this.#commit.resolve(result);
  }
}
