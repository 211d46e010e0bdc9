// One assigned job, with its attempts and its history, newest first.

import { DefinitionList, PageHeader, Section } from "../components/layout.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Loaded, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { RunChanges } from "../explore/changes/index.js";
import { DialogHost } from "../explore/dialog-host.js";
import { AwaitedApprovals } from "../jobs/approvals.js";
import { Cancellation } from "../jobs/cancellation.js";
import { History, UnappliedCalls } from "../jobs/history.js";
import { ResolveStepDialog } from "../jobs/resolve.js";
import { hasReportedCalls, IdleNotice, JobBadges, StuckStepNotice } from "../jobs/status.js";
import { StoppedNotice } from "../jobs/stopped.js";
import { ReportedCalls } from "../jobs/unapplied.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html, useRef, useState } from "../lib/ui.js";
import { canResolve } from "../operations/resolve.js";
import { PastWaits } from "../waits/history.js";
import { Why } from "../waits/why.js";

/** @import { Attempt, HistoryEntry, Job } from "../jobs/types.js" */

const INTERVAL_MS = 3000;
/** Each poll loads the whole history, which can have several megabytes. */
const INTERVAL_PER_ENTRY_MS = 3;

/** @param {{job: Job}} props */
function Details({ job }) {
  const scopes = job.write_set.map(
    ({ scope, mode }) =>
      html`<li><${ResourceLink} resource=${scope} /> <span class="muted">${mode}</span></li>`,
  );
  return html`<${Section} title="Details"><${DefinitionList} items=${[
    ["ID", html`<a class="mono" href=${urls.run(job.id)}>${job.id}</a>`],
    ["Assigned", html`<${Time} value=${job.created_at} /> <span class="muted">by</span> ${job.created_by}`],
    ["Max attempts", job.max_attempts],
    ["Write set", scopes.length > 0 && html`<${ShortList} items=${scopes} noun="scopes" class="" />`],
  ]} /><//>`;
}

/** @type {Record<string, string>} */
const ENDS = {
  finished: "finished the job",
  paused: "paused the job",
  replaced: "was replaced by a later delivery",
  expired: "stopped renewing its lease",
  stalled: "made no progress",
  max_hold: "reached its time limit",
  job_ended: "the job was canceled or expired",
};

/**
 * Only a failure or a revocation has a reason that says more than its kind.
 * @param {Attempt} attempt
 */
const endOf = ({ end, reason }) => ENDS[end ?? ""] ?? [...new Set([end, reason])].filter(Boolean).join(": ");

/** @param {Attempt} attempt */
const showWorker = ({ worker, worker_name: name }) =>
  name ? html`<${Text} value=${name} /><div class="small muted">${worker}</div>` : worker;

/** @param {Job} job */
const runsOf = (job) => [job.id, ...(job.earlier_runs ?? []), ...job.attempts.map(({ run }) => run)];

/** @type {{label: string, cell: (attempt: Attempt) => unknown}[]} */
const ATTEMPT_COLUMNS = [
  { label: "Attempt", cell: (attempt) => `${attempt.number}${attempt.is_resumed ? " (resumed)" : ""}` },
  { label: "Run", cell: (attempt) => html`<${RunLink} id=${attempt.run} name="" />` },
  { label: "Worker", cell: showWorker },
  { label: "Fence", cell: (attempt) => attempt.fence },
  { label: "Started", cell: (attempt) => html`<${Time} value=${attempt.started_at} />` },
  { label: "Ended", cell: (attempt) => attempt.ended_at && html`<${Time} value=${attempt.ended_at} />` },
  { label: "End reason", cell: (attempt) => html`<${Text} value=${endOf(attempt)} />` },
];

/** @param {{attempts: Attempt[]}} props Oldest first. */
const Attempts = ({ attempts }) => html`<${Section} flush title="Attempts"
  actions=${attempts[0]?.number > 1 && html`<span class="small muted">The latest ${attempts.length}</span>`}>
  ${
    attempts.length > 0
      ? html`<${Table} label="Attempts" columns=${ATTEMPT_COLUMNS} rows=${attempts.toReversed()} />`
      : html`<p class="card-body muted">The job has no recorded attempts.</p>`
  }
<//>`;

/** @param {{job: Job}} props */
function HistoryNotice({ job }) {
  if (job.continued_by) {
    return html`<${Notice}>
      The job was assigned again. Its attempts and its history are under
      its <a href=${urls.job(job.continued_by)}>latest ID</a>.
    <//>`;
  }
  if (!job.strict) {
    return html`<${Notice} tone="warning">
      The job is not strict, so it has no history, and a retry can skip or repeat a write. Only a worker of an
      earlier release can take it.
    <//>`;
  }
  if (!job.may_be_incomplete) return null;
  return html`<${Notice} tone="warning">
    The history may lack writes, such as those that a command sent directly, or that followed the backup of a
    restored cluster. Check the target before you repeat a write.
  <//>`;
}

/** @param {{id: string}} props */
export function JobPage({ id }) {
  const entries = useRef(0);
  const intervalMs = Math.max(INTERVAL_MS, entries.current * INTERVAL_PER_ENTRY_MS);
  const query = useApi(`/v1/assignments/${id}`, {}, { intervalMs });
  const { data } = query;
  entries.current = data?.history.length ?? 0;

  const [resolving, setResolving] = useState(/** @type {HistoryEntry | null} */ (null));
  // The cluster rejects a decision while a worker holds the job.
  const onResolve = canResolve() && !["finished", "taken"].includes(data?.state) ? setResolving : undefined;

  return html`
    <${PageHeader} title=${data?.job ?? "Job"} parent=${{ href: urls.jobs(), label: "Jobs" }}
      badge=${data && !query.stale && html`<${JobBadges} job=${data} />`} />
    <${Loaded} query=${query}>${(/** @type {Job} */ job) => html`
      ${job.state === "canceled" && !job.continued_by && html`<${Cancellation} id=${job.id} />`}
      <${StuckStepNotice} job=${job} onResolve=${onResolve} />
      ${!job.continued_by && html`<${StoppedNotice} job=${job} />`}
      <${IdleNotice} job=${job} />
      <${HistoryNotice} job=${job} />
      ${!job.continued_by && html`<${Why} id=${id} />`}
      <${AwaitedApprovals} job=${job} />
      <${hasReportedCalls(job) ? ReportedCalls : UnappliedCalls} job=${job} />
      <${Details} job=${job} />
      ${!job.continued_by && html`<${Attempts} attempts=${job.attempts} />`}
      ${!job.continued_by && job.strict && html`<${History} job=${job} onResolve=${onResolve} />`}
      ${!job.continued_by && html`<${RunChanges} id=${id} runs=${runsOf(job)} isActive=${job.state === "taken"} />`}
      <${PastWaits} filter=${{ run: id }} state=${job.state} />
    `}<//>
    <${DialogHost} />
    ${data && resolving && html`<${ResolveStepDialog} job=${data} entry=${resolving} onClose=${() => setResolving(null)} />`}`;
}
