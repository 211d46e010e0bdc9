/** Waiting until a job that has paused for approval is ready, and continuing it. */
import type { Client } from "../client.js";
import {
  ApprovalPending,
  AssignmentCanceled,
  AssignmentExpired,
  AssignmentFinished,
  AssignmentPaused,
  Busy,
  Unavailable,
} from "../common/errors.js";
import { rejectUnknown } from "../common/options.js";
import { checkDuration, now, sleep } from "../common/time.js";
import type { JobDetails } from "../common/types.js";
import { checkId } from "./jobs.js";
import { reserve } from "./reservation.js";

const MIN_POLL_MS = 50;
const MAX_POLL_MS = 2000;

/** The options of `waitUntilReady` and `continueJob`. */
export interface JobWaitOptions {
  /** Time to wait. Default: no limit in `waitUntilReady`, and 0 in `continueJob`. */
  waitMs?: number;
  /** Stops waiting. */
  signal?: AbortSignal;
}

export function throwIfNeverReady({ id, job, state, is_paused, is_stopped, waits_for }: JobDetails): void {
  if (state === "finished") throw new AssignmentFinished("assignment_finished", `job "${job}" has finished`);
  if (state === "canceled") throw new AssignmentCanceled("assignment_expired", `job "${job}" was canceled`);
  if (is_stopped)
    throw new AssignmentPaused(
      "assignment_expired",
      `job "${job}" has reached its \`maxAttempts\`; see \`ringfence why ${id}\``,
    );
  // An open job can still pause or end.
  if (state !== "expired" || waits_for?.length) return;

  const problem = "waits for no approval, so it will not become ready; continue it with `continueJob`";
  if (is_paused) throw new AssignmentPaused("assignment_expired", `job "${job}" is paused and ${problem}`);
  throw new AssignmentExpired("assignment_expired", `job "${job}" has expired and ${problem}`);
}

export async function waitUntilReady(
  client: Client,
  jobId: string,
  { waitMs = Infinity, signal, ...rest }: JobWaitOptions,
): Promise<JobDetails> {
  rejectUnknown(rest);
  const deadline = now() + checkDuration("waitMs", waitMs);
  // Only the first read gives up early, so a wrong address fails, and a later outage does not end the wait.
  let job = await client.getJob(checkId(jobId), { signal });
  for (let pauseMs = MIN_POLL_MS; !job.is_ready; pauseMs = Math.min(2 * pauseMs, MAX_POLL_MS)) {
    throwIfNeverReady(job);
    if (now() >= deadline)
      throw new ApprovalPending(
        "approval_pending",
        `job "${job.job}" is not ready; call again after the decision`,
      );

    await sleep(Math.min(pauseMs, deadline - now()), signal);
    try {
      job = await client.getJob(jobId, { signal });
    } catch (error) {
      if (!(error instanceof Unavailable || error instanceof Busy) || now() >= deadline) throw error;
    }
  }
  return job;
}

export async function continueJob(
  client: Client,
  jobId: string,
  { waitMs = 0, signal, ...rest }: JobWaitOptions,
): Promise<string> {
  rejectUnknown(rest);
  const path = `/v1/assignments/${checkId(jobId)}/continue`;
  return reserve(client.session, path, {}, { job: jobId, totalMs: waitMs, signal });
}
