// The gateway's replicas, their upstreams and the calls that they rejected.

import { Badge } from "../components/badge.js";
import { PageHeader, Section } from "../components/layout.js";
import { RunLink } from "../components/links.js";
import { Sentence } from "../components/sentence.js";
import { EmptyState, Loaded, NeedsRole, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago } from "../components/time.js";
import { DialogHost } from "../explore/dialog-host.js";
import { FreezeButtons } from "../explore/freeze.js";
import { mergeRejections, mergeUpstreams } from "../gateway/replicas.js";
import { useConnection } from "../lib/connection.js";
import { formatCount, humanize, plural } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";

/** @import { MergedUpstream, Rejection, Replica } from "../gateway/replicas.js" */

const FIRST_REJECTIONS = 15;

/** @type {Record<string, string>} */
const APPROVALS = { policy: "By policy", writes: "Every write", every_call: "Every call" };

/** @param {{replicas: Replica[]}} props */
function Overview({ replicas }) {
  const reason = useConnection().summary?.freeze_reason;
  const versions = [...new Set(replicas.map((replica) => replica.version))];
  const tiles = [
    reason == null
      ? ["Freeze", "Not frozen", "An admin or approver can stop all new calls."]
      : ["Freeze", html`<span class="tone-warning">Frozen</span>`, html`<${Text} value=${reason} />`],
    [
      "Replicas",
      formatCount(replicas.length),
      versions.length === 0
        ? "None reported in the last minute"
        : `${versions.length > 1 ? "Versions" : "Version"} ${versions.join(", ")}`,
    ],
  ];
  return html`<dl class="tiles gateway-tiles">
    ${tiles.map(([label, value, note]) => html`<div class="card"><dt class="label">${label}</dt><dd class="tile-value">${value}</dd><dd class="muted">${note}</dd></div>`)}
  </dl>`;
}

/** @param {{upstreams: MergedUpstream[], total: number}} props */
function Upstreams({ upstreams, total }) {
  const differs = (/** @type {MergedUpstream} */ upstream) => upstream.replicas.length < total;
  const names = [...new Set(upstreams.filter(differs).map((upstream) => upstream.name))];
  /** @type {{label: string, class?: string, cell: (upstream: MergedUpstream) => unknown}[]} */
  const columns = [
    {
      label: "Upstream",
      cell: ({ name, preset }) => html`<strong><${Text} value=${name} /></strong>
        ${preset && html`<div class="small muted">Preset <${Text} value=${preset} /></div>`}`,
    },
    { label: "Protocol", cell: ({ protocol }) => protocol.toUpperCase() },
    { label: "Mode", cell: ({ mode }) => humanize(mode) },
    { label: "Approval", cell: ({ approval }) => APPROVALS[approval] ?? humanize(approval) },
    { label: "Routes", class: "numeric", cell: ({ routes }) => formatCount(routes) },
    {
      label: "Replicas",
      cell: (upstream) =>
        differs(upstream)
          ? html`<${Badge} tone="warning">Only ${upstream.replicas.length} of ${total}<//>
            ${upstream.replicas.map((id) => html`<div class="small muted"><${Text} mono value=${id} /></div>`)}`
          : "All",
    },
  ];
  return html`${
    names.length > 0 &&
    html`<${Notice} tone="warning">
      <strong>The replicas disagree about <${Text} value=${names.join(", ")} />.</strong> The result of a call depends on
      the replica that receives it. Unless a rollout is in progress, give all replicas the same configuration.
    <//>`
  }
    <${Section} flush title="Upstreams">
      ${
        upstreams.length > 0
          ? html`<${Table} compact label="Upstreams" rows=${upstreams} columns=${columns} />`
          : html`<${EmptyState} icon="gateway" title="No upstreams">Add one to the gateway's configuration.<//>`
      }
    <//>`;
}

/** @type {{label: string, class?: string, cell: (rejection: Rejection) => unknown}[]} */
const REJECTION_COLUMNS = [
  {
    label: "Last seen",
    class: "nowrap",
    cell: ({ at, count }) => html`<${Ago} value=${at} />
      ${count > 1 && html`<div class="small muted">${plural(count, "time")}</div>`}`,
  },
  {
    label: "Request",
    class: "rejected-request",
    cell: ({ upstream, request }) => html`<${Text} mono ordered value=${request} />
      <div class="small muted"><${Text} value=${upstream} /></div>`,
  },
  {
    label: "Reason",
    class: "rejection-reason",
    cell: ({ error, detail }) =>
      html`<${Badge} tone="danger">${error}<//><div><${Sentence} value=${detail} /></div>`,
  },
  { label: "Run", cell: ({ run }) => html`<${RunLink} id=${run} />` },
];

/** @param {{rejections: Rejection[]}} props */
function Rejections({ rejections }) {
  const [showsAll, setShowsAll] = useState(false);
  const shown = showsAll ? rejections : rejections.slice(0, FIRST_REJECTIONS);
  return html`<${Section} flush title="Recent rejections">
    ${
      rejections.length > 0
        ? html`<div class="rejections"><${Table} label="Recent rejections" rows=${shown} columns=${REJECTION_COLUMNS} /></div>
          <div class="card-note row spread">
            Each replica keeps its latest 50 distinct rejections until it restarts.
            ${shown.length < rejections.length && html`<button type="button" class="button small" onClick=${() => setShowsAll(true)}>Show all ${rejections.length}</button>`}
          </div>`
        : html`<${EmptyState} icon="check" title="No recent rejections">
          When the gateway returns an error to a run, the request and the reason appear here.
        <//>`
    }
  <//>`;
}

/** @param {{replicas: Replica[]}} props */
function Replicas({ replicas }) {
  /** @type {{label: string, class?: string, cell: (replica: Replica) => unknown}[]} */
  const columns = [
    { label: "Replica", cell: ({ id }) => html`<${Text} mono value=${id} />` },
    { label: "Version", cell: ({ version }) => html`<${Text} value=${version} />` },
    { label: "Last report", cell: ({ reported_at }) => html`<${Ago} value=${reported_at} />` },
  ];
  return html`<${Section} flush title="Replicas"><${Table} label="Replicas" rows=${replicas} columns=${columns} /><//>`;
}

const NoGateway = () => html`<div class="card"><${EmptyState} icon="gateway" title="No gateway is reporting">
  Start one with <code>ringfence gateway</code> and a token of this tenant that has the <strong>gateway</strong> role.
  If one is running, check in its log that it reaches the cluster.
<//></div>`;

export function GatewayPage() {
  const isAuditor = hasRole("auditor");
  const query = useApi(isAuditor ? "/v1/gateways" : null);
  /** @param {{items: Replica[]}} page */
  const content = ({ items }) => html`<${Overview} replicas=${items} />
    ${
      items.length > 0
        ? html`<${Upstreams} upstreams=${mergeUpstreams(items)} total=${items.length} />
          <${Rejections} rejections=${mergeRejections(items)} />
          <${Replicas} replicas=${items} />`
        : html`<${NoGateway} />`
    }`;
  return html`<${PageHeader} title="Gateway" description="The services that agents call through the gateway, and the calls that it rejected."><${FreezeButtons} /><//>
    <${DialogHost} />
    ${
      isAuditor
        ? html`<${Loaded} query=${query} role="auditor" what="the gateway">${content}<//>`
        : html`<div class="card"><${NeedsRole} role="auditor" what="the gateway" /></div>`
    }`;
}
