/** The history as data and as text, for an agent that plans afresh. */
import type { JobDetails, HistoryEntry, HistoryOutcome } from "../common/types.js";
import type { Recorder } from "./recorder.js";
import { storedResponses } from "./responses.js";

const MAX_RESPONSES = 200;
const EXCERPT = /^.{0,200}/su;
const OUTCOMES: Record<HistoryOutcome, string> = {
  done: "done",
  not_done: "not done",
  unknown: "unknown; it may have taken effect, so check before you repeat it",
  failed: "failed, and may have done part of its work",
  lost: "lost in a database restore",
};

/** A write that a job has made, or has tried to make. */
export interface HistoryWrite extends HistoryEntry {
  /** The stored response of one of the last 200 writes that are done, if its target still has it. */
  response?: Response;
}

/** The result of `lease.resume()`. */
export interface History {
  /** The job's writes, oldest first. */
  readonly writes: readonly HistoryWrite[];
  /** The writes for a prompt, each on one line with its outcome and the start of its response. */
  readonly text: string;
  /** Whether writes can be missing, because a command has worked on the job or the cluster was restored. */
  readonly mayBeIncomplete: boolean;
  /** Returns `text`. */
  toString(): string;
}

export async function historyOf(recorder: Recorder, job: JobDetails): Promise<History> {
  const entries = job.history.filter(({ target }) => target);
  const done = entries.filter(({ outcome, guard, operation }) => outcome === "done" && (guard ?? operation));
  const responses = await storedResponses(recorder, done.slice(-MAX_RESPONSES));
  const writes = entries.map((entry) => ({ ...entry, response: responses.get(entry.number) }));

  const lines = await Promise.all(writes.map(describe));
  lines.unshift(lines.length > 0 ? "Writes of this job so far:" : "This job has no recorded writes.");
  if (job.may_be_incomplete)
    lines.push("The job may have made other writes that were not recorded. Check before you repeat any.");

  const text = lines.join("\n");
  return { writes, text, mayBeIncomplete: job.may_be_incomplete, toString: () => text };
}

async function describe(write: HistoryWrite): Promise<string> {
  const { number, name, target, resource, attempt, undone_by, response } = write;
  const subject = [name && JSON.stringify(name), target, resource && `on ${resource}`].filter(Boolean);
  const outcome = undone_by ? `done, and then undone by write ${undone_by}` : OUTCOMES[write.outcome];
  const line = `${number}. ${subject.join(" ")} (attempt ${attempt}): ${outcome}`;

  const body = await response?.clone().text();
  return body ? `${line}; response: ${JSON.stringify(EXCERPT.exec(body)![0])}` : line;
}
