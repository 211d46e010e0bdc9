// The leases of the past, which the server reconstructs from the journal.

import { Section } from "../components/layout.js";
import { LeaseLink, ResourceLink, RunLink } from "../components/links.js";
import { Sentence } from "../components/sentence.js";
import { ShortList } from "../components/short-list.js";
import { Loaded } from "../components/states.js";
import { Table } from "../components/table.js";
import { Time } from "../components/time.js";
import { endReason } from "../explore/records.js";
import { formatTime, formatZone } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useId } from "../lib/ui.js";

/** @import { LeaseHistory, PastBlocker, PastLease } from "./types.js" */

/** Each poll reads the journal. */
const INTERVAL_MS = 30_000;

/** @param {PastBlocker} blocker */
const showBlocker = ({ run, run_name: name, scope }) =>
  html`<span><${RunLink} id=${run} name=${name} /> on <${ResourceLink} resource=${scope} /></span>`;

/** @param {PastLease} lease */
const showWait = (lease) => html`<li key=${lease.lease}>
  <${Sentence} value=${lease.text} />
  <div class="record-links small muted">
    <${Time} value=${lease.queued_at ?? lease.granted_at} /><${LeaseLink} id=${lease.lease} />${lease.blockers.map(showBlocker)}
  </div>
</li>`;

/**
 * The ended waits of a run, a job or a lease. A change of `state` reloads them.
 * @param {{filter: {run: string} | {lease: string}, state?: string}} props
 */
export function PastWaits({ filter, state }) {
  const path = hasRole("auditor", "orchestrator") ? "/v1/history" : null;
  /** @type {import("../lib/poll.js").Query<LeaseHistory>} */
  const { data } = useApi(path, filter, { intervalMs: INTERVAL_MS, signal: () => state });
  const waits = data?.leases.filter((lease) => lease.waited_ms != null || lease.frozen_ms) ?? [];
  if (waits.length === 0) return null;

  return html`<${Section} title="Earlier waits">
    <${ShortList} class="stack tight" noun="waits" items=${waits.toReversed().map(showWait)} />
    ${data?.truncated && html`<p class="hint">Older waits may be missing.</p>`}
  <//>`;
}

/** @type {{label: string, cell: (lease: PastLease) => unknown}[]} */
const HOLDER_COLUMNS = [
  { label: "Run", cell: (lease) => html`<${RunLink} id=${lease.run} name=${lease.run_name} />` },
  {
    label: "Held",
    cell: ({ held }) => html`<${ShortList} class="" noun="scopes"
      items=${held.map(({ scope, mode }) => html`<li><${ResourceLink} resource=${scope} /> <span class="muted">${mode}</span></li>`)} />`,
  },
  { label: "Fence", cell: (lease) => html`<a href=${urls.lease(lease.lease)}>${lease.fence}</a>` },
  { label: "From", cell: (lease) => lease.granted_at && html`<${Time} value=${lease.granted_at} />` },
  {
    label: "Until",
    cell: ({ ended_at: at, end_reason: reason }) =>
      at ? html`<${Time} value=${at} /> <span class="muted">${endReason(reason ?? "")}</span>` : "Still held",
  },
];

/** @param {LeaseHistory} history */
function listHolders({ leases, previous }) {
  if (leases.length > 0) return html`<${Table} label="Holders" columns=${HOLDER_COLUMNS} rows=${leases} />`;

  return html`<p>The journal has no lease on this resource at that time.${previous && " The last holder before it was:"}</p>
    ${previous && html`<${Table} label="Previous holder" columns=${HOLDER_COLUMNS} rows=${[previous]} />`}`;
}

/** @param {LeaseHistory} history */
const showHolders = (history) => html`${listHolders(history)}
  ${history.truncated && html`<p class="hint">Holders may be missing, because the search did not reach all older records.</p>`}`;

/**
 * Answers who held a resource at the time in the page's address.
 * @param {{resource: string}} props
 */
export function HoldersAt({ resource }) {
  const id = useId();
  const at = useLocation().searchParams.get("at");
  const query = useApi(at && "/v1/history", { resource, at }, { intervalMs: Infinity });
  const shown = at && !Number.isNaN(Date.parse(at)) ? at : Date.now();

  /** @param {Event & {currentTarget: HTMLFormElement}} event */
  function submit(event) {
    event.preventDefault();
    const time = new Date(String(new FormData(event.currentTarget).get("at")));
    navigate(`${urls.resource(resource)}?at=${time.toISOString()}`, { replace: true });
  }

  return html`<${Section} title="Holders at an earlier time">
    <form class="time-search" onSubmit=${submit}>
      <div class="field">
        <label for=${id}>Time (${formatZone(shown)})</label>
        <input id=${id} name="at" type="datetime-local" step="1" required
          defaultValue=${at ? formatTime(shown, { zone: false }).replace(" ", "T") : ""} />
      </div>
      <button class="button">Show holders</button>
    </form>
    ${at && html`<${Loaded} query=${query}>${showHolders}<//>`}
  <//>`;
}
