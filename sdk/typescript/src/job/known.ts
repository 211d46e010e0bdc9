import type { HistoryEntry } from "../common/types.js";

/** The entries as the cluster last returned them, which can save the read of the history before a job finishes. */
export class KnownEntries {
  readonly #byKey = new Map<string, HistoryEntry>();

  /** `isCurrent` holds while every change to the history has been in a response to this worker. */
  constructor(public isCurrent: boolean) {}

  note(entry: HistoryEntry): void {
    this.#byKey.set(entry.key, entry);
  }

  get(key: string): HistoryEntry | undefined {
    return this.#byKey.get(key);
  }

  all(): HistoryEntry[] {
    return [...this.#byKey.values()].sort((a, b) => a.number - b.number);
  }

  /** Returns the whole history, unless the cluster may know more. An unfinished step can change without an event. */
  history(): HistoryEntry[] | undefined {
    const entries = this.all();
    const isFinal = entries.every(
      (entry, index) => entry.is_finished && !entry.undoes && entry.number === index + 1,
    );
    return this.isCurrent && isFinal ? entries : undefined;
  }
}
