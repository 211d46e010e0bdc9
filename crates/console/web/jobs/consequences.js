// The effect on a job if one of its leases or runs is revoked.

import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { get } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";

/** @import { Job } from "./types.js" */

/**
 * Returns the open job that a run stands for, or is an attempt at.
 * @param {string} run
 * @returns {Promise<Job | null>}
 */
export async function loadOpenJob(run) {
  const { job: id } = await get(`/v1/why/${run}`);
  const job = id && (await get(`/v1/assignments/${id}`));
  return ["waiting", "reserved", "taken"].includes(job?.state) ? job : null;
}

/**
 * Returns the job that ends with a lease. The worker of a job without a history can also hold other leases.
 * @param {{run: string, fence: number}} held
 */
export async function loadJobOfLease({ run, fence }) {
  const job = await loadOpenJob(run);
  return job?.id === run || job?.attempts.at(-1)?.fence === fence ? job : null;
}

/** @param {{job: Job}} props */
const JobLink = ({ job }) => html`<a href=${urls.job(job.id)}><${Text} value=${job.job} /></a>`;

/** @param {Job} job */
function describeWrites({ history }) {
  const count = (/** @type {string} */ outcome) =>
    history.filter((entry) => entry.outcome === outcome && !entry.undone_by && !entry.undoes).length;
  const [done, unknown] = [count("done"), count("unknown")];
  if (done + unknown === 0) return "Nothing is undone.";
  return `It has applied ${plural(done, "write")}${unknown > 0 ? `, and may have applied ${unknown} more` : ""}. Nothing is undone.`;
}

/** @param {{job: Job}} props */
export const CancelsJob = ({ job }) => html`<${Notice} tone="danger">
  <strong>This cancels the job <${JobLink} job=${job} />.</strong> ${describeWrites(job)} Its requests for approval are
  withdrawn, and no worker can take it again unless you redo it.
<//>`;

/** @param {{job: Job}} props */
export const EndsAttempt = ({ job }) => html`<${Notice} tone="warning">
  <strong>This ends only one attempt at the job <${JobLink} job=${job} />.</strong> The job keeps its write set for the
  next worker, so other runs keep waiting for it.
<//>`;
