// The current holders of a resource or scope, its writes and its timeline.

import { PageHeader, Section } from "../components/layout.js";
import { Loaded, NeedsRole } from "../components/states.js";
import { BreakGlassButton } from "../explore/break-glass.js";
import { DialogHost } from "../explore/dialog-host.js";
import { HolderList } from "../explore/holders.js";
import { LatestWrites } from "../explore/latest-writes.js";
import { loadOccupancy, subtreeRoot } from "../explore/queries.js";
import { Timeline } from "../explore/timeline/index.js";
import { WriteList } from "../gateway/writes.js";
import { usePoll } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { HoldersAt } from "../waits/history.js";

/** @import { Occupancy } from "../explore/queries.js" */

/** @param {Occupancy & {resource: string, receivedAt: number}} props */
function Holders({ resource, holders, waiters, isPartial, receivedAt }) {
  if (holders.length + waiters.length === 0) {
    return html`<p class="muted">No run holds or awaits this ${subtreeRoot(resource) ? "scope" : "resource"} now.</p>`;
  }
  return html`<div>
    <${HolderList} scope=${resource} holders=${holders} waiters=${waiters} receivedAt=${receivedAt} />
    ${
      isPartial &&
      html`<p class="small muted">
        This list is incomplete. <a href=${urls.leases({ prefix: subtreeRoot(resource) ?? resource })}>Browse the leases</a>,
        or run <code>ringfence lease list --scope '${resource}'</code>.
      </p>`
    }
  </div>`;
}

/** @param {{resource: string}} props */
export function ResourcePage({ resource }) {
  const query = usePoll(resource, () => loadOccupancy(resource));
  const isAuditor = hasRole("auditor");
  // Commands that the page suggests contain the name, so it must have passed the server's validation.
  const isValid = query.data !== undefined;
  const holders = query.data?.holders.filter((holder) => !subtreeRoot(resource) || holder.scope === resource);
  return html`
    <${PageHeader} title=${resource} parent=${{ href: urls.leases(), label: "Leases" }}>
      ${isAuditor && html`<a class="button" href=${urls.activity({ resource })}>Audit records</a>`}
      ${isValid && html`<${BreakGlassButton} scope=${resource} />`}
    <//>
    <${Section} title="Holders and waiters">
      <${Loaded} query=${query}>
        ${(/** @type {Occupancy} */ data) => html`<${Holders} resource=${resource} receivedAt=${query.receivedAt} ...${data} />`}
      <//>
    <//>
    ${
      Boolean(query.data?.writes.length) &&
      html`<${Section} title="Gateway writes">
        <${Loaded} query=${query}>${(/** @type {Occupancy} */ data) => html`<${WriteList} writes=${data.writes} />`}<//>
      <//>`
    }
    ${isValid && !subtreeRoot(resource) && html`<${LatestWrites} resource=${resource} />`}
    ${isAuditor && isValid && !subtreeRoot(resource) && html`<${HoldersAt} resource=${resource} />`}
    ${
      isAuditor
        ? isValid &&
          html`<${Timeline} resource=${resource} holders=${holders} waiters=${query.data?.waiters} />`
        : html`<${Section} flush title="Timeline"><${NeedsRole} role="auditor" what="the timeline" /><//>`
    }
    <${DialogHost} />`;
}
