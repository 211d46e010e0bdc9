/** The idempotency keys of an assignment that is not strict, which every worker and SDK derives alike. */
import { InvalidRequest } from "../common/errors.js";
import { deriveKey } from "../common/hash.js";
import type { Usage } from "../keys/usage.js";
import type { IssuedKey } from "../keys/writes.js";

/** Returns the key of one step of a job. */
export function stepKey(job: string, step: string): string {
  // An unpaired surrogate would be hashed like any other.
  if (typeof step !== "string" || /\p{Surrogate}/u.test(step))
    throw new InvalidRequest("invalid_field", `a step of the job ${job} must be a Unicode string`);
  return deriveKey("derived-key", ["job", job, step]);
}

/** After a run of rejected writes, the match is the oldest number. After reworded ones, it is among the newest. */
const CANDIDATES_PER_END = 3;

interface Series {
  count: number;
  unused: number[];
  unmatched: Set<number>;
}

/** Numbers a job's writes to each route, so that a worker that repeats the job also repeats their keys. */
export class JobKeys {
  readonly #routes = new Map<string, Series>();

  constructor(private readonly job: string) {}

  issue(route: string): IssuedKey {
    const series = this.#routes.get(route) ?? { count: 0, unused: [], unmatched: new Set() };
    this.#routes.set(route, series);
    return new Position(series, (number) => stepKey(this.job, `${route} ${number}`));
  }
}

/**
 * The number of one write: each candidate in turn, and then a number of its own.
 *
 * A rejected write passes its number on. On the next worker, it therefore conflicts with the write that took the
 * number, just as a reworded write conflicts with its original. The two look alike, so the number stays unmatched,
 * and later writes try it before they take a new one. Trying a used key has no effect.
 */
class Position implements IssuedKey {
  isRebuilt = false;
  readonly #candidates: number[];
  #number = 0;
  #isOwn = false;

  constructor(
    private readonly series: Series,
    private readonly keyOf: (number: number) => string,
  ) {
    this.#candidates = [...series.unmatched].sort((a, b) => a - b);
    this.#candidates.splice(CANDIDATES_PER_END, this.#candidates.length - 2 * CANDIDATES_PER_END);
    this.#advance();
  }

  get key(): string {
    return this.keyOf(this.#number);
  }

  renumber(usage: Usage): boolean {
    const { unused, unmatched } = this.series;
    // A guard's stored rejection looks like any other, so its key was passed on to this write.
    if (usage === "spent") return this.#advance();
    if (this.#isOwn) {
      if (usage === "unused") unused.push(this.#number);
      if (usage === "conflict" && !this.isRebuilt) unmatched.add(this.#number);
      return false;
    }
    // Of two equal writes in flight, only one may claim the replay.
    const isAnothers = usage === "conflict" || (usage === "used" && !unmatched.delete(this.#number));
    return isAnothers && this.#advance();
  }

  #advance(): true {
    this.isRebuilt = false;
    this.#isOwn = this.#candidates.length === 0;
    this.#number =
      this.#candidates.shift() ?? this.series.unused.sort((a, b) => a - b).shift() ?? ++this.series.count;
    return true;
  }
}
