// The tenant's runs, newest first.

import { StateBadge } from "../components/badge.js";
import { FilterInput, StateFilter } from "../components/filter.js";
import { PageHeader } from "../components/layout.js";
import { RunLink } from "../components/links.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Pager, Table, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago, Countdown } from "../components/time.js";
import { Labels } from "../explore/run.js";
import { useApi } from "../lib/poll.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { html } from "../lib/ui.js";

export { RunPage } from "../explore/run.js";

/** @import { Page, Run } from "../explore/types.js" */

const PAGE_SIZE = 50;
const STATES = ["active", "ended", "revoked", "expired"];

/**
 * @param {number} receivedAt
 * @returns {{label: string, cell: (run: Run) => unknown, class?: string}[]}
 */
const columns = (receivedAt) => [
  {
    label: "Run",
    cell: (run) => html`<${RunLink} id=${run.id} name=${run.name} /><${Labels} labels=${run.labels} />`,
  },
  { label: "State", cell: (run) => html`<${StateBadge} state=${run.state} />` },
  { label: "Created by", cell: (run) => run.created_by },
  { label: "Created", cell: (run) => html`<${Ago} value=${run.created_at} />`, class: "nowrap" },
  {
    label: "End",
    cell: (run) =>
      run.state === "active"
        ? html`<span class="muted nowrap">in <${Countdown} ms=${run.expires_in_ms} receivedAt=${receivedAt} /></span>`
        : run.reason && html`<${Text} value=${run.reason} />`,
  },
];

/** @param {{state: string, name: string}} props */
const NoRuns = ({ state, name }) => html`<${EmptyState} icon="run"
  title="${state ? `No ${state} runs` : "No runs"}${name && " with this name"}">
  A run is one execution of an agent or job. Create one with <code>ringfence run create NAME</code>. Runs
  that ended earlier remain in <a href=${urls.activity()}>Activity</a>.
<//>`;

export function RunsPage() {
  const { searchParams } = useLocation();
  const state = STATES.find((each) => each === searchParams.get("state")) ?? "";
  const name = searchParams.get("name") ?? "";
  const pager = usePager(`${state} ${name}`);
  const query = useApi(
    "/v1/runs",
    { order: "desc", state, name, limit: PAGE_SIZE, cursor: pager.cursor },
    { intervalMs: 3000 },
  );
  return html`
    <${PageHeader} title="Runs" description="Executions of agents and jobs, newest first">
      <${FilterInput} label="Filter by name" value=${name}
        onChange=${(/** @type {string} */ text) => navigate(urls.runs({ state, name: text }), { replace: true })} />
      <${StateFilter} states=${STATES} selected=${state}
        url=${(/** @type {string} */ each) => urls.runs({ state: each, name })} />
    <//>
    <${Loaded} query=${query}>${(
      /** @type {Page<Run>} */ { items, next_cursor: next },
    ) => html`<div class="card runs">
      ${
        items.length > 0
          ? html`<${Table} label="Runs" columns=${columns(query.receivedAt)} rows=${items} rowKey=${(/** @type {Run} */ run) => run.id} />`
          : html`<${NoRuns} state=${state} name=${name} />`
      }
      <${Pager} pager=${pager} next=${next} isEmpty=${items.length === 0} label="Pages of runs" />
    </div>`}<//>`;
}
