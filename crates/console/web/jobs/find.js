// Finds the job of a run, or of a request for approval.

import { ApiError, get } from "../lib/api.js";
import { usePoll } from "../lib/poll.js";

/** @import { Page, Run } from "../explore/types.js" */
/** @import { Job } from "./types.js" */
/** @typedef {{id: string, name: string}} JobReference */

const MAX_PAUSED_JOBS = 500;

/**
 * Returns the latest ID of a run's job. It starts with the list, which omits the large histories.
 * @param {Run} run
 * @returns {Promise<string | undefined>}
 */
export async function findJobId(run) {
  /** @type {Page<Job>} */
  const { items } = await get("/v1/assignments", { job: run.name });
  const job = items.find((each) => each.created_by === run.created_by);
  if (!job || job.id === run.id || run.labels?.assignment) return job?.id;

  // This is either the run of an earlier ID, or an ordinary run with the job's name, which is not found.
  return (await get(`/v1/assignments/${run.id}`)).continued_by;
}

/**
 * @param {string} approval
 * @returns {Promise<JobReference | undefined>}
 */
async function findWaitingJob(approval) {
  /** @type {Page<Job>} */
  const { items } = await get("/v1/assignments", { state: "paused", limit: MAX_PAUSED_JOBS });
  const job = items.find((each) => each.waits_for?.includes(approval));
  return job && { id: job.id, name: job.job };
}

/**
 * @param {any} approval
 * @returns {Promise<JobReference | undefined>}
 */
async function findRequestingJob(approval) {
  /** @type {Run} */
  let run;
  try {
    run = await get(`/v1/runs/${approval.requested_by_run}`);
  } catch (error) {
    // A request can wait for days, which is longer than its attempt's run is retained.
    if (error instanceof ApiError && error.status === 404) return findWaitingJob(approval.id);
    throw error;
  }

  const id = await findJobId(run);
  return id ? { id, name: run.name } : undefined;
}

/**
 * Returns the job that has made a request, once it is known.
 * @param {any} approval
 */
export const useRequestingJob = (approval) =>
  usePoll(approval.requested_by_run ? approval.id : null, () => findRequestingJob(approval), {
    intervalMs: Infinity,
  }).data;
