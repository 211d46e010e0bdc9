import { debugJob } from "../common/log.js";
import type { HistoryEntry } from "../common/types.js";
import { hasFlag, SELECTS } from "../request/route.js";
import type { Recorder } from "./recorder.js";

/** The named, resumed writes that no lookup has found. An undeclared route can hide one, so its repeat keeps its key. */
export class MissingWrites {
  readonly #entries: Set<HistoryEntry>;

  constructor(
    private readonly recorder: Recorder,
    history: HistoryEntry[],
  ) {
    this.#entries = new Set(history.filter(isMissing));
  }

  /** Returns the entries that a write repeats. */
  async matching(name: string | undefined, target: string): Promise<HistoryEntry[]> {
    const matches = [...this.#entries].filter((entry) => entry.name === name && entry.target === target);
    if (matches.length === 0) return [];

    // The key keeps its position in the history, which must show the effects in their order.
    const { history } = await this.recorder.job();
    for (const entry of matches) {
      const [own, ...later] = history.slice(entry.number - 1);
      if (!(isUnwritten(own!) || isMissing(own!)) || !later.every(isUnwritten)) this.#entries.delete(entry);
    }
    return matches;
  }

  /** Returns the first key that is still free. */
  takeKey(matches: HistoryEntry[]): string | undefined {
    const entry = matches.find((each) => this.#entries.delete(each));
    if (entry) debugJob(this.recorder.lease, "write %d is repeated under its key", entry.number);
    return entry?.key;
  }
}

function isUnwritten({ outcome }: HistoryEntry): boolean {
  return outcome === "not_done" || outcome === "lost";
}

/** A status can mean a spent key. */
function isMissing(entry: HistoryEntry): boolean {
  const isResumed = !!entry.name && !(entry.called_in || entry.operation || entry.resolution);
  const isOutOfReach = entry.outcome === "unknown" && hasFlag(entry.route, SELECTS);
  return isResumed && (isUnwritten(entry) || isOutOfReach) && !entry.status;
}
