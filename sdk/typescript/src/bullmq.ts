/** BullMQ processors that run as jobs. This module does not import `bullmq`. */
import { checkId, type TakeOptions } from "./job/jobs.js";
import type { Client } from "./client.js";
import {
  AssignmentFinished,
  AssignmentPaused,
  Busy,
  hasCode,
  OutcomeUnknown,
  RingfenceError,
  Unavailable,
} from "./common/errors.js";
import type { TakenLease } from "./lease.js";

const MIN_POLL_MS = 1000;
const MAX_POLL_MS = 15_000;

/** The parts of BullMQ's `Job` that a processor uses. */
export interface JobMessage {
  /** The payload, with the job's ID in `jobId`. */
  data: { jobId: string };
  /** The number of times that a worker has started this message. */
  attemptsStarted: number;
  /** Replaces the payload. */
  updateData(data: unknown): Promise<void>;
  /** Delays the message until a Unix time in milliseconds. */
  moveToDelayed(timestamp: number, token?: string): Promise<void>;
}

/** The options of `assignedProcessor`. */
export interface ProcessorOptions extends Omit<TakeOptions, "attempt"> {
  /**
   * Whether to wait for an approver in BullMQ's delayed set, and then run again. The job pauses if `work` throws
   * `ApprovalPending` or `Unfinished` with `approvals`, or an error with a gateway's unread `approval_pending` as its
   * `response`. `work` can also pause with approvals itself. The message checks the job at least every 15 s, which
   * uses none of its `attempts` but counts towards `maxStartedAttempts`. Its `jobId` is then updated. Default: false.
   */
  waitForApproval?: boolean;
}

/**
 * Returns a processor for BullMQ's `Worker`, which takes the job in the message's `data.jobId` and calls `work`.
 *
 * A retry replaces a stalled worker at once. The message completes without a result if the job has already finished, or
 * is paused and does not wait for an approver. It fails for good if the job has reached its `maxAttempts`, so send a
 * new message after `continueJob`.
 */
export function assignedProcessor<Message extends JobMessage, Result>(
  client: Client,
  { waitForApproval = false, ...options }: ProcessorOptions,
  work: (job: TakenLease, message: Message) => Result | Promise<Result>,
): (message: Message, token?: string) => Promise<Result | undefined> {
  return async (message, token) => {
    try {
      const take = (task: (job: TakenLease) => Promise<Result | undefined>) =>
        client.take(message.data.jobId, { ...options, attempt: message.attemptsStarted }, task);
      if (!waitForApproval) return await take(async (job) => work(job, message));

      if (!(await isDue(client, message)))
        return await postpone(message, token, Math.min(MIN_POLL_MS * message.attemptsStarted, MAX_POLL_MS));

      let isWaiting = false;
      const result = await take(async (job) => {
        try {
          const result = await work(job, message);
          isWaiting = Boolean(job.worker.waitsFor.length);
          return result;
        } catch (error) {
          const approvals = await awaitedApprovals(job, error);
          if (approvals.length === 0) throw error;
          isWaiting = true;
          await job.pause({ approvals });
          return undefined;
        }
      }).catch(async (error) => {
        // The next delivery finds out whether a pause without a response has taken effect.
        isWaiting = isWaiting ? isTransient(error) : await hasJustBegunToWait(client, message, error);
        if (!isWaiting) throw error;
        return undefined;
      });
      return isWaiting ? await postpone(message, token, MIN_POLL_MS) : result;
    } catch (error) {
      if (error instanceof AssignmentPaused) return await failIfStopped(client, message, error);
      if (error instanceof AssignmentFinished) return undefined;
      throw error;
    }
  };
}

/** A completed message would hide the failure, and start the parent of a flow. */
async function failIfStopped(
  client: Client,
  message: JobMessage,
  cause: AssignmentPaused,
): Promise<undefined> {
  if (!(await client.getJob(message.data.jobId)).is_stopped) return undefined;
  // BullMQ recognizes this error by its name, and then uses no further attempt.
  throw Object.assign(new Error(cause.message, { cause }), { name: "UnrecoverableError" });
}

/** Returns whether to take the job now. A ready one is continued first, and the message gets its latest ID. */
async function isDue(client: Client, message: JobMessage): Promise<boolean> {
  let jobId: string;
  try {
    const job = await client.getJob(checkId(message.data.jobId));
    if (!job.waits_for && job.state !== "finished" && job.state !== "canceled") return true;
    if (job.state === "expired" && !job.is_ready) return false;
    // An earlier delivery may have died after it had continued the job.
    jobId = job.state === "expired" ? await client.continueJob(job.id) : (job.continued_by ?? job.id);
  } catch (error) {
    if (isTransient(error) || hasCode(error, "write_set_conflict")) return false;
    // `take` has the better error for an unknown job.
    if (hasCode(error, "not_found")) return true;
    throw error;
  }

  // The application cancels this ID after the message's last failure.
  if (jobId !== message.data.jobId) await message.updateData({ ...message.data, jobId });
  return true;
}

/** Returns whether the job has paused for approvals, or has expired again, between its read and `take`. */
async function hasJustBegunToWait(client: Client, message: JobMessage, error: unknown): Promise<boolean> {
  if (!hasCode(error, "assignment_expired")) return false;
  return client
    .getJob(message.data.jobId)
    .then((job) => job.state === "expired" && !!job.waits_for, isTransient);
}

/** Returns the requests to pause for, if `work` has failed only for lack of a decision. */
async function awaitedApprovals(job: TakenLease, error: unknown): Promise<readonly string[]> {
  const { approvals = [], response } = Object(error) as {
    approvals?: string[];
    response?: Partial<Response>;
  };
  const isOwn = error instanceof RingfenceError && hasCode(error, "approval_pending", "job_unfinished");
  const isFromGateway = response?.headers?.get?.("Ringfence-Error") === "approval_pending";
  if (!isOwn && !isFromGateway) return [];
  if (job.worker.waitsFor.length > 0) return job.worker.waitsFor;
  if (isOwn) return approvals;

  if (response?.bodyUsed !== false) return [];
  const { operation } = (await response.clone!().json()) as { operation?: string };
  const approval = operation && (await job.run.getOperation(operation)).approval;
  return approval ? [approval] : [];
}

function isTransient(error: unknown): boolean {
  // A write with an unknown outcome keeps a job from pausing, and must count as an attempt.
  if (error instanceof OutcomeUnknown) return error.problem?.field !== "step";
  return error instanceof Unavailable || error instanceof Busy;
}

async function postpone(message: JobMessage, token: string | undefined, delayMs: number): Promise<never> {
  await message.moveToDelayed(Date.now() + delayMs, token);
  // BullMQ recognizes this error by its name, and then leaves the message in the delayed set.
  throw Object.assign(new Error("bullmq:movedToDelayed"), { name: "DelayedError" });
}
