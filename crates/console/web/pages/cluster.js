// The health of the nodes. The page needs no quorum.

import { Badge } from "../components/badge.js";
import { PageHeader, Section } from "../components/layout.js";
import { EmptyState, Loaded, Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { readHealth } from "../lib/connection.js";
import { formatBytes, formatCount, humanize } from "../lib/format.js";
import { usePoll } from "../lib/poll.js";
import { html } from "../lib/ui.js";

const CAPACITY_WARNING = 0.8;
const CERTIFICATE_WARNING_MS = 14 * 86_400_000;
const NONE = html`<span class="muted">–</span>`;

/** @param {{node: any}} props */
function NodeHealth({ node }) {
  if (!node.reachable) return html`<${Badge} tone="danger">Unreachable<//>`;
  const expiry = node.certificate_expires_at;
  const problems = [
    node.disk?.low && "Disk space low",
    node.disk?.slow && "Disk slow",
    expiry && Date.parse(expiry) - Date.now() < CERTIFICATE_WARNING_MS && "Certificate expiring",
  ].filter(Boolean);
  if (problems.length === 0) return html`<${Badge} tone="success">Healthy<//>`;
  return html`<div class="row">${problems.map((problem) => html`<${Badge} tone="warning">${problem}<//>`)}</div>`;
}

/** @param {{health: any}} props */
function Nodes({ health }) {
  /** @type {any[]} */
  const nodes = health.nodes;
  /** @type {(label: string, cell: (disk: any) => unknown) => object | false} */
  const disk = (label, cell) =>
    nodes.some((node) => node.disk) && {
      label,
      class: "numeric",
      cell: (/** @type {any} */ node) => (node.disk && cell(node.disk)) ?? NONE,
    };
  /** @type {({label: string, class?: string, cell: (node: any) => unknown} | false | object)[]} */
  const columns = [
    {
      label: "Node",
      cell: (
        node,
      ) => html`<strong>Node ${node.id}</strong>${node.id === health.node && html`<span class="muted"> (this node)</span>`}
        <div class="mono muted">${node.api}</div>`,
    },
    {
      label: "Role",
      class: "nowrap",
      cell: (node) =>
        node.id === health.leader ? html`<${Badge} tone="info">Leader<//>` : node.voter ? "Voter" : "Learner",
    },
    { label: "Health", cell: (node) => html`<${NodeHealth} node=${node} />` },
    {
      label: "Version",
      class: "nowrap",
      cell: (node) => (node.version ? `${node.version}${node.reachable ? "" : " (last seen)"}` : NONE),
    },
    {
      label: "Lag (entries)",
      class: "numeric",
      cell: (node) => (!node.reachable || node.lag == null ? NONE : formatCount(node.lag)),
    },
    disk("Data", (disk) => formatBytes(disk.data_bytes)),
    disk("Disk free", (disk) => formatBytes(disk.free_bytes)),
    disk("Sync time", (disk) => (disk.fsync_ms == null ? null : `${Number(disk.fsync_ms).toFixed(1)} ms`)),
    nodes.some((node) => node.certificate_expires_at) && {
      label: "Certificate expires",
      cell: (node) =>
        node.certificate_expires_at ? html`<${Time} value=${node.certificate_expires_at} />` : NONE,
    },
  ];
  return html`<${Section} flush title="Nodes"><${Table} label="Nodes" rows=${nodes} columns=${columns.filter(Boolean)} /><//>`;
}

/** @param {{table: string, used: number, limit: number}} props */
function Gauge({ table, used, limit }) {
  const format = table.endsWith("bytes") ? formatBytes : formatCount;
  const share = Math.min(1, used / limit);
  return html`<li>
    <div class="gauge-label"><span>${humanize(table)}</span><span class="muted">${format(used)} of ${format(limit)}</span></div>
    <div class=${share >= CAPACITY_WARNING ? "gauge high" : "gauge"}>
      <div style=${{ width: used ? `max(3px, ${100 * share}%)` : 0 }}></div>
    </div>
  </li>`;
}

/**
 * Only disk space limits the archive.
 * @param {{capacity: {table: string}[]}} health
 */
const limitedTables = ({ capacity }) => capacity.filter(({ table }) => table !== "archived_operations");

/** @param {{health: any}} props */
function Overview({ health }) {
  /** @type {any[]} */
  const voters = health.nodes.filter((/** @type {any} */ node) => node.voter);
  const reachable = voters.filter((node) => node.reachable).length;
  const versions = new Set(health.nodes.map((/** @type {any} */ node) => node.version).filter(Boolean));
  const [tone, status] = !health.quorum
    ? ["danger", "No quorum"]
    : health.nodes.some((/** @type {any} */ node) => !node.reachable)
      ? ["warning", "Degraded"]
      : ["success", "Available"];
  const tiles = [
    [
      "Status",
      html`<span class="tone-${tone}">${status}</span>`,
      `${reachable} of ${voters.length} voters reachable`,
    ],
    ["Leader", health.leader == null ? "None" : `Node ${health.leader}`, `Term ${health.term}`],
    [
      "Version",
      versions.size > 1 ? "Mixed" : ([...versions][0] ?? "Unknown"),
      `Feature level ${health.feature_level}`,
    ],
  ];
  return html`${
    !health.quorum &&
    html`<${Notice} tone="danger">
      The cluster serves requests only while ${Math.floor(voters.length / 2) + 1} of its ${voters.length} voters can reach
      each other. Restart the unreachable nodes, or repair the network.
    <//>`
  }
    <dl class="tiles">
      ${tiles.map(([label, value, note]) => html`<div class="card"><dt class="label">${label}</dt><dd class="tile-value">${value}</dd><dd class="muted">${note}</dd></div>`)}
    </dl>`;
}

/** @type {Record<string, string>} */
const CONSEQUENCES = {
  console: "Links and sessions depend on the node that serves them.",
  oidc: "Single sign-on depends on the node that serves it.",
  proxy: "Outbound calls may fail on some nodes.",
  webhooks: "Only the leader sends notifications, so they can stop when the leader changes.",
};

/** @param {number[]} ids */
const nameNodes = (ids) => `${ids.length > 1 ? "nodes" : "node"} ${ids.join(", ")}`;

/** @param {{sections: {section: string, nodes: number[][]}[]}} props */
function DifferingSettings({ sections }) {
  if (sections.length === 0) return null;
  return html`<${Notice} tone=${sections.some(({ section }) => section === "webhooks") ? "danger" : "warning"}>
    <p><strong>Settings differ between nodes.</strong> Give every node the same settings, and restart those that you change.</p>
    ${sections.map(
      ({ section, nodes }) =>
        html`<p><code>${section}</code> has one value on ${nodes.map(nameNodes).join(" and another on ")}. ${CONSEQUENCES[section]}</p>`,
    )}
  <//>`;
}

/** @typedef {{name: string, pending: number, failing: number, error?: string}} Webhook */

/** @param {{webhooks: Webhook[]}} props */
function FailingWebhooks({ webhooks }) {
  const failing = webhooks.filter((webhook) => webhook.failing > 0);
  if (failing.length === 0) return null;
  return html`<${Notice} tone="danger">
    <strong>Notifications are not reaching <${Text} value=${failing.map((webhook) => webhook.name).join(", ")} />.</strong>${" "}
    The leader retries each message for 24 hours.${" "}
    ${failing.some((webhook) => webhook.error) ? "The cause is under Webhooks below." : "The operator can see the cause on this page."}
  <//>`;
}

/** @param {{webhooks: Webhook[]}} props */
function Webhooks({ webhooks }) {
  /** @type {{label: string, class?: string, cell: (webhook: Webhook) => unknown}[]} */
  const columns = [
    { label: "Webhook", cell: ({ name }) => html`<strong><${Text} value=${name} /></strong>` },
    {
      label: "Delivery",
      cell: ({ failing, error }) =>
        failing > 0
          ? html`<${Badge} tone="danger">Failing<//>${error && html`<div class="small"><${Text} value=${error} /></div>`}`
          : html`<${Badge} tone="success">No failures<//>`,
    },
    { label: "Undelivered", class: "numeric", cell: ({ pending }) => formatCount(pending) },
    { label: "Failing", class: "numeric", cell: ({ failing }) => formatCount(failing) },
  ];
  return html`<${Section} flush title="Webhooks"><${Table} label="Webhooks" rows=${webhooks} columns=${columns} /><//>`;
}

export function ClusterPage() {
  const query = usePoll("health", readHealth, { intervalMs: 3000, withoutQuorum: true });
  return html`<${PageHeader} title="Cluster" description="The nodes, as the node that serves this page sees them." />
    <${Loaded} query=${query}>${(/** @type {any} */ health) => html`
      <${DifferingSettings} sections=${health.differing_settings ?? []} />
      <${FailingWebhooks} webhooks=${health.webhooks ?? []} />
      <${Overview} health=${health} />
      <${Nodes} health=${health} />
      ${health.webhooks?.length > 0 && html`<${Webhooks} webhooks=${health.webhooks} />`}
      <${Section} title="Capacity">
        ${
          health.capacity.length > 0
            ? html`<ul class="gauges plain-list">${limitedTables(health).map((row) => html`<${Gauge} ...${row} />`)}</ul>`
            : html`<${EmptyState} icon="lock" title="Only the operator can see disks and capacity">
              This cluster sets <code>metrics.require_token</code>. Sign in with the operator token.
            <//>`
        }
      <//>
    `}<//>`;
}
