/**
 * Replays the refusal of a step that the job has already got past.
 *
 * A card is declined, the job pays by wallet, and its worker dies. If the retry sent the charge again and the card
 * accepted it, the order would be paid twice.
 */
import { WriteRejected } from "../common/errors.js";
import type { HistoryEntry } from "../common/types.js";
import { resolveCommand } from "./advice.js";
import type { Recorder } from "./recorder.js";
import { storedResponses } from "./responses.js";

/** A stale or throttled write can succeed unchanged, or after a new read. */
const RETRIED = [408, 412, 425, 428, 429];
const APPROVAL_REQUIRED = 409;

/** A refused step, with the later steps that have written since. */
interface Passed {
  entry: HistoryEntry;
  writers: string[];
}

/** Returns a step's last write if it was refused. After a spent key, a replay leaves an empty entry. */
function refusalOf(entries: HistoryEntry[]): HistoryEntry | undefined {
  const [last, sent] = [entries.at(-1)!, entries.findLast(({ target }) => target)];
  if (last.is_finished || last.is_stale || last.resolution || last.undoes || last.tool) return undefined;
  return sent && isRefused(sent) ? sent : undefined;
}

function isRefused(entry: HistoryEntry): boolean {
  const { target, outcome, status } = entry;
  if (outcome !== "not_done" || entry.is_stale || entry.resolution) return false;
  // A run-once function records no status. Its target is an action, without a method.
  if (!status) return Boolean(entry.operation) && !target!.includes(" ");
  const awaitsApproval = status === APPROVAL_REQUIRED && entry.approval_operation;
  return status >= 400 && status < 499 && !RETRIED.includes(status) && !awaitsApproval;
}

function isInEffect({ outcome, undoes, undone_by }: HistoryEntry): boolean {
  return outcome !== "not_done" && outcome !== "lost" && !undoes && !undone_by;
}

function passedRefusals(history: HistoryEntry[]): Map<string, Passed> {
  // A step gets another entry when its key is spent, so only its first one shows the order of the calls.
  const steps = new Map<string, HistoryEntry[]>();
  for (const entry of history)
    if (entry.name && entry.called_in) steps.set(entry.name, [...(steps.get(entry.name) ?? []), entry]);

  const [ordered, refusals] = [[...steps.values()], new Map<string, Passed>()];
  for (const [index, entries] of ordered.entries()) {
    const entry = refusalOf(entries);
    if (!entry) continue;
    const later = ordered.slice(index + 1).flat();
    const writes = later.filter((each) => isInEffect(each) && each.attempt >= entry.attempt);
    refusals.set(entry.name!, { entry, writers: writes.map(({ name }) => name!) });
  }
  return refusals;
}

/** The refusals of a job's earlier attempts. */
export class Refusals {
  #passed?: Map<string, Passed>;
  readonly #called = new Set<string>();

  constructor(private readonly recorder: Recorder) {}

  /** The first call reads the history, before a `begin` changes it. */
  noteCall(step: string): void {
    this.#passed ??= passedRefusals(this.recorder.known.all());
    this.#called.add(step);
  }

  /** Returns the function to run for a step, which throws its recorded refusal if it has one. */
  workOf(step: string, work: () => unknown): () => unknown {
    const { entry, writers } = this.#passed?.get(step) ?? {};
    // A step that this attempt has already called does not depend on this call's outcome.
    const fallback = writers?.find((name) => !this.#called.has(name));
    if (!entry || fallback === undefined) return work;

    return async () => {
      if (!entry.status) {
        const { state, approval } = await this.recorder.lease.run.getOperation(entry.operation!);
        if (state === "failed" || approval) return work();
      }
      throw await this.#errorOf(entry, fallback);
    };
  }

  async #errorOf(entry: HistoryEntry, fallback: string): Promise<WriteRejected> {
    const { name, number, status, attempt, operation } = entry;
    const stored = status && operation ? await storedResponses(this.recorder, [entry]) : undefined;
    const response = stored?.get(number) ?? (status ? new Response(null, { status }) : undefined);

    const error = new WriteRejected(name!, response);
    error.message =
      `the step "${name}" was rejected${status ? ` with the status ${status}` : ""} in attempt ${attempt}, and the ` +
      `step "${fallback}" has written since, so it does not run again; catch WriteRejected around it, or run ` +
      resolveCommand(this.recorder.lease.job, entry, "--again");
    return error;
  }
}
