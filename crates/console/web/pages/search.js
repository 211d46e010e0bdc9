// The results of the search box, grouped by kind.

import { effectOf } from "../approvals/pending.js";
import { StateBadge } from "../components/badge.js";
import { PageHeader, Section } from "../components/layout.js";
import { LeaseLink, ResourceLink, RunLink } from "../components/links.js";
import { EmptyState, Loaded, Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { Ago } from "../components/time.js";
import { memberCount } from "../explore/lease-scopes.js";
import { MAX_RESULTS, isResource, prefixOf, search } from "../explore/search.js";
import { JobBadges } from "../jobs/status.js";
import { formatCount, plural } from "../lib/format.js";
import { usePoll } from "../lib/poll.js";
import { urls, useLocation } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";

/** @import { Results } from "../explore/search.js" */
/** @import { Lease, Run, ScopeEntry } from "../explore/types.js" */
/** @typedef {import("../lib/ui.js").Children} Children */

const MORE_RESULTS = 50;

/** @param {{link: Children, state?: string, children?: Children}} props */
const Result = ({ link, state, children }) => html`<li class="result">
  <div>${link}${children && html`<div class="record-links small muted">${children}</div>`}</div>
  ${state && html`<${StateBadge} state=${state} />`}
</li>`;

/** @param {Run} run */
const runResult = (
  run,
) => html`<${Result} state=${run.state} link=${html`<${RunLink} id=${run.id} name=${run.name} />`}>
  <span>created <${Ago} value=${run.created_at} /></span>
<//>`;

/** @param {import("../jobs/types.js").Job} job */
const jobResult = (job) => html`<li class="result">
  <div>
    <a href=${urls.job(job.id)}><${Text} value=${job.job} /></a>
    <div class="record-links small muted">
      <span>${plural(job.attempts.at(-1)?.number ?? 0, "attempt")}</span><span>assigned <${Ago} value=${job.created_at} /></span>
    </div>
  </div>
  <span><${JobBadges} job=${job} /></span>
</li>`;

/** @param {Lease} lease */
const leaseResult = (
  lease,
) => html`<${Result} state=${lease.state} link=${html`<${LeaseLink} full id=${lease.id} />`}>
  <${Text} mono value=${lease.write_set[0]?.scope ?? `${memberCount(lease)} of ${lease.pool?.map(({ scope }) => scope).join(", ")}`} /><${RunLink} id=${lease.run} />
<//>`;

/** @param {any} approval */
const approvalResult = (approval) => html`<${Result} state=${approval.state}
  link=${html`<a href=${urls.approval(approval.id)}><${Text} ordered value=${effectOf(approval)} /></a>`}>
  ${approval.requested_by_run && html`<${RunLink} id=${approval.requested_by_run} />`}
  <span>requested <${Ago} value=${approval.requested_at} /></span>
<//>`;

/** @param {any} operation */
const operationResult = (operation) => html`<${Result} state=${operation.state}
  link=${html`<a href=${urls.operation(operation.id)}><${Text} value="${operation.action} ${operation.resource}" /></a>`}>
  ${operation.run && html`<${RunLink} id=${operation.run} />`}
  <span>claimed <${Ago} value=${operation.created_at} /></span>
<//>`;

/**
 * The server stops counting a group at 100.
 * @param {number} count
 */
const formatCapped = (count) => (count < 100 ? formatCount(count) : "100+");

/** @param {ScopeEntry} entry */
function scopeResult({ path, group, held, waiting }) {
  const link = group
    ? html`<a href=${urls.leases({ prefix: path })}><${Text} mono value=${path} /></a>`
    : html`<${ResourceLink} resource=${path} />`;
  return html`<${Result} link=${link}>${`${formatCapped(held)} held, ${(group ? formatCapped : formatCount)(waiting)} waiting`}<//>`;
}

/** @type {Record<string, string>} */
const JOURNAL_LINKS = {
  key: "Records of this idempotency key",
  business_key: "Records of this business key",
  operation: "Records of this operation",
  run: "Records of this run",
  resource: "Records of this resource",
};

/** @param {{field: string, value: string}} search */
const journalResult = ({ field, value }) =>
  html`<${Result} link=${html`<a href=${urls.activity({ [field]: value })}>${JOURNAL_LINKS[field]}</a>`} />`;

/**
 * `all` is the page that lists the results that do not fit. Without one, the group grows on request.
 * @param {{title: string, rows: Children[], all?: string, order?: string}} props
 */
function Group({ title, rows, all, order }) {
  const [count, setCount] = useState(MAX_RESULTS);
  const note = all
    ? html`<a href=${all}>Show all ${title.toLowerCase()}</a>`
    : html`<span>${formatCount(Math.min(count, rows.length))} of ${formatCount(rows.length)} results${order && `, ${order}`}</span>
      ${rows.length > count && html`<button type="button" class="button small" onClick=${() => setCount(count + MORE_RESULTS)}>Show more</button>`}`;
  return html`<${Section} flush title=${title}>
    <ul class="plain-list results">${rows.slice(0, count)}</ul>
    ${rows.length > MAX_RESULTS && html`<div class="card-note row spread">${note}</div>`}
  <//>`;
}

/**
 * @param {string} text
 * @param {Results} results
 */
function groupsOf(text, { jobs, runs, leases, approvals, operations, scopes, journal }) {
  // A resource has a page even if no run holds it now.
  const isKnown = [...operations, ...approvals].some(({ resource }) => resource === text);
  const isIdle =
    (isKnown || journal.some(({ field }) => field === "resource")) &&
    !scopes.some(({ path }) => path === text);
  const idle = isIdle ? [html`<${Result} link=${html`<${ResourceLink} resource=${text} />`} />`] : [];
  const prefix = prefixOf(text);
  return [
    { title: "Jobs", rows: jobs.map(jobResult) },
    { title: "Runs", rows: runs.map(runResult), all: urls.runs({ name: text }) },
    { title: "Leases", rows: leases.map(leaseResult) },
    { title: "Resources", rows: [...idle, ...scopes.map(scopeResult)], all: urls.leases({ prefix }) },
    {
      title: "Operations",
      rows: operations.map(operationResult),
      order: "unknown outcomes first, then newest first",
    },
    { title: "Approvals", rows: approvals.map(approvalResult), all: urls.inbox({ q: prefix }) },
    { title: "Audit journal", rows: journal.map(journalResult) },
  ].filter(({ rows }) => rows.length > 0);
}

/** @param {{text: string}} props */
const NothingFound = ({ text }) => html`<div class="card"><${EmptyState} icon="search" title="Nothing found">
  <p>
    An ID or a key must be complete. A prefix finds only resources that have a lease, a pending request or an unknown
    outcome now, and a part of a name only the newest jobs. An empty result does not prove that nothing was executed.
  </p>
  ${text.includes("/") && isResource(text) && html`<p>Open the page of <${ResourceLink} resource=${text} />.</p>`}
<//></div>`;

export function SearchPage() {
  const text = useLocation().searchParams.get("q")?.trim() ?? "";
  const query = usePoll(text || null, () => search(text));
  if (!text) {
    return html`<${PageHeader} title="Search"
      description="Enter an ID, an idempotency or business key, part of a job's or a run's name, or the start of a resource." />`;
  }
  return html`<${PageHeader} title="Search" description=${html`Results for <${Text} mono value=${text} />`} />
    <${Loaded} query=${query}>${(/** @type {Results} */ results) => {
      const groups = groupsOf(text, results);
      return html`
        ${results.failures.map((failure) => html`<${Notice} tone="warning" role="alert"><${Text} value=${failure} /><//>`)}
        ${results.omissions.map(
          (omission) => html`<${Notice} tone="warning">
            ${omission} An auditor finds more under <a href=${urls.activity()}>Activity</a>.
          <//>`,
        )}
        ${groups.map((group) => html`<${Group} key=${group.title} ...${group} />`)}
        ${groups.length + results.failures.length === 0 && html`<${NothingFound} text=${text} />`}
        ${
          !hasRole("auditor") &&
          html`<p class="hint">
            The audit journal was not searched, so an idempotency key finds only pending requests and unknown outcomes.
            To search it, ask for the <strong>auditor</strong> role.
          </p>`
        }`;
    }}<//>`;
}
