/** Saves a request for each new step, by sending its `begin` with its next event. */
import { StepError } from "../common/errors.js";
import type { JobDetails, HistoryEntry } from "../common/types.js";
import type { Begin } from "./events.js";

const MAX_NAME_BYTES = 256;

/** The cluster does not know that these steps are running, so the worker makes its checks meanwhile. */
export class DeferredBegins {
  /**
   * `sequence` is for another caller's event that carries the `begin`. It is lower than that of any event of the step,
   * which would look outdated if it arrived second.
   */
  readonly pending = new Map<string, { begin: Begin; sequence: number }>();
  readonly #knownNames = new Set<HistoryEntry["name"]>();
  #mayDefer = true;

  /** Takes note of the history. It is empty in the first attempt, and a later one reads it first. */
  observe({ history, attempts, attention }: JobDetails): void {
    for (const { name } of history) this.#knownNames.add(name);
    if (
      attention ||
      history.some(({ outcome }) => outcome === "lost") ||
      attempts.some((each) => each.is_resumed)
    )
      this.#mayDefer = false;
  }

  /** Returns whether the step is certainly new, so that its function can run at once. */
  defer(begin: Begin, sequence: number): boolean {
    const { step, undoes } = begin;
    if (this.pending.has(step))
      throw running(step, "this attempt has already called it, so give each call its own name");
    if (undoes && this.pending.has(undoes)) throw running(undoes, "await it before undoing it");

    const isPlain = undoes === undefined && !begin.tool && !begin.unguarded && isPlainName(step);
    const isNew = this.#mayDefer && isPlain && !this.#knownNames.has(step);
    this.#knownNames.add(step);
    if (isNew) this.pending.set(step, { begin, sequence });
    return isNew;
  }

  /** Defers no further step, and returns those that are still deferred. */
  disable(): string[] {
    this.#mayDefer = false;
    return [...this.pending.keys()];
  }

  /** Defers no further step, or throws with `advice` if one is still running. */
  stop(advice: string): void {
    const [step] = this.pending.keys();
    if (step) throw running(step, advice);
    this.#mayDefer = false;
  }
}

/** The cluster decides on any name that it might reject. */
function isPlainName(name: unknown): boolean {
  return typeof name === "string" && !/^\s*$|\p{C}/u.test(name) && Buffer.byteLength(name) <= MAX_NAME_BYTES;
}

function running(step: string, advice: string): StepError {
  return new StepError("invalid_transition", `the step "${step}" is still running; ${advice}`);
}
