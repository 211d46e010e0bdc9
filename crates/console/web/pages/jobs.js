// The tenant's assigned jobs, newest first.

import { FilterInput, StateFilter } from "../components/filter.js";
import { PageHeader } from "../components/layout.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Pager, Table, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago } from "../components/time.js";
import { JobBadges } from "../jobs/status.js";
import { useApi } from "../lib/poll.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { CausesOf } from "../waits/causes.js";

/** @import { Page } from "../explore/types.js" */

/** @import { Job } from "../jobs/types.js" */

const PAGE_SIZE = 50;
const STATES = [
  "waiting",
  "reserved",
  "taken",
  "paused",
  "ready",
  "stuck",
  "finished",
  "canceled",
  "expired",
];

/** @type {{label: string, cell: (job: Job) => unknown, class?: string}[]} */
const COLUMNS = [
  { label: "Job", cell: (job) => html`<a href=${urls.job(job.id)}><${Text} value=${job.job} /></a>` },
  { label: "State", cell: (job) => html`<${JobBadges} job=${job} />` },
  { label: "History", cell: (job) => (job.strict ? "Yes" : "No") },
  { label: "Attempts", cell: (job) => job.attempts.at(-1)?.number ?? 0 },
  { label: "Assigned by", cell: (job) => job.created_by },
  { label: "Assigned", cell: (job) => html`<${Ago} value=${job.created_at} />`, class: "nowrap" },
];

/** @type {typeof COLUMNS} */
const STUCK_COLUMNS = [
  ...COLUMNS.slice(0, 2),
  { label: "Cause", cell: (job) => html`<${CausesOf} id=${job.id} />` },
  ...COLUMNS.slice(3),
];

/** @param {{state: string, name: string}} props */
const NoJobs = ({ state, name }) => html`<${EmptyState} icon="job"
  title="${state ? `No ${state} jobs` : "No jobs"}${name && " with this exact name"}">
  Assign a job with an SDK or with <code>ringfence job assign</code>. Jobs that ended earlier remain
  in <a href=${urls.activity()}>Activity</a>.
<//>`;

export function JobsPage() {
  const { searchParams } = useLocation();
  const state = STATES.find((each) => each === searchParams.get("state")) ?? "";
  const name = searchParams.get("name") ?? "";
  const pager = usePager(`${state} ${name}`);
  const query = useApi(
    "/v1/assignments",
    { order: "desc", state, job: name, limit: PAGE_SIZE, cursor: pager.cursor },
    { intervalMs: 3000 },
  );
  return html`
    <${PageHeader} title="Jobs" description="Assigned work, newest first">
      <${FilterInput} label="Find by exact name" value=${name}
        onChange=${(/** @type {string} */ text) => navigate(urls.jobs({ state, name: text }), { replace: true })} />
      <${StateFilter} states=${STATES} selected=${state}
        url=${(/** @type {string} */ each) => urls.jobs({ state: each, name })} />
    <//>
    <${Loaded} query=${query}>${(/** @type {Page<Job>} */ page) => html`<div class="card">
      ${
        page.items.length > 0
          ? html`<${Table} label="Jobs" columns=${state === "stuck" ? STUCK_COLUMNS : COLUMNS} rows=${page.items} rowKey=${(/** @type {Job} */ job) => job.id} />`
          : html`<${NoJobs} state=${state} name=${name} />`
      }
      <${Pager} pager=${pager} next=${page.next_cursor} isEmpty=${page.items.length === 0} label="Pages of jobs" />
    </div>`}<//>`;
}
