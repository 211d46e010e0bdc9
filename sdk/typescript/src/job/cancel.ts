/** Canceling a job through one of its IDs. */
import type { Client } from "../client.js";
import { AssignmentPaused, hasCode, warn } from "../common/errors.js";
import type { AssignedJob, RunInfo } from "../common/types.js";
import type { CallOptions } from "../transport/session.js";

const MAX_FAILED_TAKES = 10_000;

/** The options of `cancelAssignment`. */
export interface CancelOptions extends CallOptions {
  /**
   * Whether to do nothing if this ID has expired, or if the job has continued under another. Pass true in a queue's
   * handler, whose message may be late. Default: true if this client's latest `take` of the ID has failed, unless it
   * found the job held or still paused.
   */
  onlyThisId?: boolean;
}

/** The latest IDs that a client has tried to take, unless it has then finished or paused their job. */
export class FailedTakes extends Set<string> {
  override add(assignment: string): this {
    this.delete(assignment);
    if (this.size >= MAX_FAILED_TAKES) this.delete(this.values().next().value!);
    return super.add(assignment);
  }
}

/** Records the error of a request to take an ID. A duplicate is no failure, or a later cancellation would spare the job. */
export async function noteTakeError(
  client: Client,
  assignment: string,
  error: unknown,
  options: CallOptions,
): Promise<void> {
  // The worker that holds the job may belong to this client, so its entry stays.
  if (hasCode(error, "write_set_conflict")) return;
  if (error instanceof AssignmentPaused && !(await isLate(client, assignment, options)))
    client.failedTakes.delete(assignment);
  else client.failedTakes.add(assignment);
}

/** The cluster refuses an ID that was paused in the same way after its job has continued. */
function isLate(client: Client, assignment: string, options: CallOptions): Promise<boolean> {
  return client.getJob(assignment, options).then(
    (job) => hasContinued(job, assignment),
    () => false,
  );
}

function hasContinued(job: AssignedJob, assignment: string): boolean {
  return job.id.toUpperCase() !== assignment.toUpperCase() || Boolean(job.continued_by);
}

export async function cancel(
  client: Client,
  assignment: string,
  { onlyThisId, ...options }: CancelOptions,
): Promise<void> {
  if (!(onlyThisId ?? client.failedTakes.has(assignment))) return cancelJob(client, assignment, options);
  if ((await endUnlessOutdated(client, assignment, options)) && !onlyThisId)
    warn(
      `the job of ${assignment} was not canceled, because that ID is outdated and this client's \`take\` of it has failed`,
      "pass `onlyThisId: false` to cancel the job, or `onlyThisId: true` to confirm this",
    );
}

/** Ends an ID, and returns whether it was outdated instead, so that its job can continue under another. */
async function endUnlessOutdated(client: Client, assignment: string, options: CallOptions): Promise<boolean> {
  // Ending an ID that was paused would also end the later one.
  const job = await client.getJob(assignment, options).catch(ignoreNotFound);
  if (job && (hasContinued(job, assignment) || (job.state === "expired" && !job.is_paused))) return true;
  await end(client, assignment, "end", options);
  return false;
}

async function cancelJob(client: Client, assignment: string, options: CallOptions): Promise<void> {
  if ((await end(client, assignment, "end", options)) !== "invalid_transition") return;
  // Only a revocation cancels a job through an expired ID. The job can outlast the run of that ID.
  const run = await client.request<RunInfo>("GET", `/v1/runs/${assignment}`, options).catch(ignoreNotFound);
  if (!run || run.state === "expired") await end(client, assignment, "revoke", options);
}

/** Returns the code of the refusal if the run has been evicted, or has ended in another way. */
async function end(
  client: Client,
  assignment: string,
  verb: "end" | "revoke",
  options: CallOptions,
): Promise<string | undefined> {
  try {
    await client.request("POST", `/v1/runs/${assignment}/${verb}`, {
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
