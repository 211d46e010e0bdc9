// The state of a job, and the reason that it needs a person.

import { Badge, StateBadge } from "../components/badge.js";
import { ActionButton } from "../components/dialog.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { formatCount, humanize } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { latestSteps } from "./resolve.js";

/** @import { HistoryEntry, Job } from "./types.js" */

/**
 * The problem of a step and its remedy, by cause.
 * @type {Record<string, string>}
 */
const PROBLEMS = {
  other_arguments:
    "has already run with other arguments. If its first result still holds, resolve it as done.",
  repeated_name: "was called twice in one attempt. Give each call its own name, and then resolve the step.",
  stale_step: "has a stale result. If it has no effect that must not be repeated, let it run again.",
  unknown_write: "has a write whose outcome is unknown. Check the target, and then resolve the step.",
  lost_write:
    "has lost its write in a restore of the service's database. Check the data, and then resolve the step.",
};

/**
 * Returns the recorded tool calls without an effect, except those that a worker may be running.
 * @param {Job} job
 */
export function unappliedCalls({ state, attempts, history }) {
  const running = state === "taken" ? attempts.at(-1)?.number : undefined;
  const steps = latestSteps(history);
  return history.filter(
    (entry) =>
      entry.tool &&
      steps.get(entry.name) === entry &&
      entry.outcome === "not_done" &&
      !entry.is_finished &&
      entry.called_in !== running,
  );
}

/**
 * Returns whether the worker has reported the unapplied calls. For other jobs, only the history has them.
 * @param {Job} job
 */
export const hasReportedCalls = (job) => Boolean(job.unapplied_count || job.unapplied_calls?.length);

/** @param {Job} job */
function countUnapplied(job) {
  if (job.state !== "finished") return 0;
  return hasReportedCalls(job) ? (job.unapplied_count ?? 0) : unappliedCalls(job).length;
}

/** @param {{job: Job}} props */
export function JobBadges({ job }) {
  const cause =
    job.attention?.cause ??
    (job.is_stopped ? "max_attempts" : job.stuck_because) ??
    (job.idle_attempts ? "no_progress" : undefined);
  const unapplied = countUnapplied(job);
  const problem = cause === "expired" ? "half done" : cause && humanize(cause).toLowerCase();
  const state =
    unapplied > 0
      ? html`<${Badge} tone="warning">Finished<//>`
      : html`<${StateBadge} state=${job.is_stopped ? "stopped" : job.is_paused ? "paused" : job.state} />`;

  return html`${state}${" "}
    ${job.is_ready && html`<${Badge} tone="info">Ready<//>${" "}`}
    ${unapplied > 0 && html`<${Badge} tone="warning">${formatCount(unapplied)} not applied<//>`}
    ${problem && html`<${Badge} tone="danger">Stuck: ${problem}<//>`}`;
}

/** @param {{job: Job}} props */
export const IdleNotice = ({ job }) =>
  job.idle_attempts &&
  !job.is_stopped &&
  html`<${Notice} tone="danger">
    The last ${job.idle_attempts} attempts have applied no write. Check the worker's log, and whether the job's requests
    for approval keep expiring.
  <//>`;

/** @param {{job: Job, onResolve?: (entry: HistoryEntry) => void}} props */
export function StuckStepNotice({ job, onResolve }) {
  if (!job.attention?.step) return null;

  const { cause, step } = job.attention;
  const entry = latestSteps(job.history).get(step);
  return html`<${Notice} tone="danger"><div class="stack tight">
    <p>The step <strong><${Text} value=${step} /></strong> ${PROBLEMS[cause] ?? "needs a person."}</p>
    ${!onResolve && html`<p>An approver can resolve it${job.state === "taken" && " once no worker holds the job"}.</p>`}
    ${entry && onResolve && html`<p><${ActionButton} small onClick=${() => onResolve(entry)}>Resolve this step<//></p>`}
  </div><//>`;
}
