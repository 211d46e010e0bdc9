/** Canceling a job through one of its IDs. */
import type { Client } from "../client.js";
import { AssignmentPaused, hasCode, warn } from "../common/errors.js";
import type { JobDetails, RunInfo } from "../common/types.js";
import type { CallOptions } from "../transport/session.js";

const MAX_FAILED_TAKES = 10_000;

/** The options of `cancelAssignment`. */
export interface CancelOptions extends CallOptions {
  /**
   * Whether to do nothing if this ID has expired, or if the job has stopped or continued under another. Pass true in a
   * queue's handler, whose message may be late. Default: true if this client's latest `take` of the ID has failed,
   * unless it found the job held, paused or stopped.
   */
  onlyThisId?: boolean;
}

/** The latest IDs that a client has tried to take, unless it has then finished or paused their job. */
export class FailedTakes extends Set<string> {
  override add(jobId: string): this {
    this.delete(jobId);
    if (this.size >= MAX_FAILED_TAKES) this.delete(this.values().next().value!);
    return super.add(jobId);
  }
}

/** Records the error of a request to take an ID. A duplicate is no failure, or a later cancellation would spare the job. */
export async function noteTakeError(
  client: Client,
  jobId: string,
  error: unknown,
  options: CallOptions,
): Promise<void> {
  // The worker that holds the job may belong to this client, so its entry stays.
  if (hasCode(error, "write_set_conflict")) return;
  if (error instanceof AssignmentPaused && !(await isLate(client, jobId, options)))
    client.failedTakes.delete(jobId);
  else client.failedTakes.add(jobId);
}

/** The cluster refuses an ID that was paused in the same way after its job has continued. */
function isLate(client: Client, jobId: string, options: CallOptions): Promise<boolean> {
  return client.getJob(jobId, options).then(
    (job) => hasContinued(job, jobId),
    () => false,
  );
}

function hasContinued(job: JobDetails, jobId: string): boolean {
  return job.id.toUpperCase() !== jobId.toUpperCase() || Boolean(job.continued_by);
}

export async function cancel(
  client: Client,
  jobId: string,
  { onlyThisId, ...options }: CancelOptions,
): Promise<void> {
  if (!(onlyThisId ?? client.failedTakes.has(jobId))) return cancelJob(client, jobId, options);
  if ((await endUnlessOutdated(client, jobId, options)) && !onlyThisId)
    warn(
      `the job of ${jobId} was not canceled, because that ID is outdated or stopped, and this client's \`take\` of it has failed`,
      "pass `onlyThisId: false` to cancel the job, or `onlyThisId: true` to confirm this",
    );
}

/** Ends an ID, and returns whether it was outdated instead, so that its job can continue under another. */
async function endUnlessOutdated(client: Client, jobId: string, options: CallOptions): Promise<boolean> {
  // Ending an ID that was paused would also end the later one.
  const job = await client.getJob(jobId, options).catch(ignoreNotFound);
  if (job && (hasContinued(job, jobId) || (job.state === "expired" && !job.is_paused))) return true;
  // A queue's last retry can also be the job's, whose fate is then a person's decision.
  if (job?.is_stopped) return true;
  await end(client, jobId, "end", options);
  return false;
}

async function cancelJob(client: Client, jobId: string, options: CallOptions): Promise<void> {
  if ((await end(client, jobId, "end", options)) !== "invalid_transition") return;
  // Only a revocation cancels a job through an expired ID. The job can outlast the run of that ID.
  const run = await client.request<RunInfo>("GET", `/v1/runs/${jobId}`, options).catch(ignoreNotFound);
  if (!run || run.state === "expired") await end(client, jobId, "revoke", options);
}

/** Returns the code of the refusal if the run has been evicted, or has ended in another way. */
async function end(
  client: Client,
  jobId: string,
  verb: "end" | "revoke",
  options: CallOptions,
): Promise<string | undefined> {
  try {
    await client.request("POST", `/v1/runs/${jobId}/${verb}`, {
      ...options,
      body: { reason: "canceled" },
    });
    return undefined;
  } catch (error) {
    const code = ["invalid_transition", "run_ended", "not_found"].find((each) => hasCode(error, each));
    if (!code) throw error;
    return code;
  }
}

function ignoreNotFound(error: unknown): undefined {
  if (!hasCode(error, "not_found")) throw error;
  return undefined;
}
