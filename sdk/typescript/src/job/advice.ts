/** The advice and the warnings that a worker gives about its job. */
import { isError, warn } from "../common/errors.js";
import type { JobDetails, HistoryEntry } from "../common/types.js";
import type { HistoryUpdate } from "./events.js";

export function resolveCommand(job: string, step: string | HistoryEntry, outcome: string): string {
  const name = typeof step === "string" ? step : (step.called_in && step.name) || String(step.number);
  const quote = (word: string) =>
    /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
  return `\`ringfence job resolve ${quote(job)} ${quote(name)} ${outcome} --evidence TEXT\``;
}

/** Returns the way forward after a step's write was rejected as stale. */
export function staleAdvice(job: string, { reset, blocked_by }: HistoryUpdate): string | undefined {
  if (blocked_by?.[0])
    return (
      `The write may be based on a stale result of "${blocked_by.join('", "')}", which a retry replays. If such a step ` +
      `is safe to run again, declare it with \`rerunnable: true\`, or run ${resolveCommand(job, blocked_by[0], "--again")}`
    );
  return reset?.[0] && `The write was stale; retry the job, which runs "${reset.join('", "')}" again`;
}

export function addAdvice<T>(error: T, advice: string): T {
  if (!isError(error)) return error;
  const [{ stack }, message] = [error, `${error.message}. ${advice}`];
  // Unlike an assignment, this does not throw for a read-only error.
  Reflect.set(
    error,
    "stack",
    stack?.replace(error.message, () => message),
  );
  Reflect.set(error, "message", message);
  return error;
}

export type JobRecord = Pick<JobDetails, "id" | "job" | "history" | "may_be_incomplete">;

/** Reports what an attempt with steps cannot have taken into account. */
export function warnAboutSteps({ id, job, history, may_be_incomplete }: JobRecord, attempt: number): void {
  const advice = `compare \`ringfence job show ${id}\` with the service's data`;
  if (may_be_incomplete) warn(`the history of the job ${job} may lack some of its writes`, advice);

  for (const { name } of stillLost(history))
    warn(`the step "${name}" of the job ${job} was lost in a restore, and has not run again`, advice);

  for (const { name, outcome, called_in, undoes, undone_by, resolution, tool } of history) {
    const step = `the step "${name}" of the job ${job}`;
    if (outcome === "done" && called_in !== attempt && !undoes && !undone_by && !resolution && !tool)
      warn(
        `${step} is still in effect, although this attempt did not call it`,
        "if it reverses another step, declare that with `undoes`. If it is a fallback for a stale, " +
          "throttled or unapproved step, both may have taken effect, so check the data",
      );
  }
}

/** Yields the lost writes, unless their step has written since, or what they undid was lost too. */
function* stillLost(history: HistoryEntry[]): Iterable<HistoryEntry> {
  // A redo writes in a step's first lost entry, so the numbers alone do not give the order of the writes.
  const rewritten = new Set<HistoryEntry["name"]>();
  for (const entry of [...history].sort((a, b) => b.attempt - a.attempt || b.number - a.number)) {
    if (entry.outcome === "done") rewritten.add(entry.name);
    if (entry.outcome !== "lost" || entry.resolution || rewritten.has(entry.name)) continue;

    // An original that was sent after its undoing has been lost and redone.
    const original = entry.undoes && history[entry.undoes - 1];
    if (!(original && (original.outcome === "lost" || original.attempt > entry.attempt))) yield entry;
  }
}
