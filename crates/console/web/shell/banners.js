// Conditions that affect every page: a lost connection or quorum, and a freeze.

import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { useConnection } from "../lib/connection.js";
import { formatTime } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { useLocation } from "../lib/router.js";
import { html } from "../lib/ui.js";

const HEADLINES = {
  offline: "Connection lost.",
  no_quorum: "No quorum: this node cannot reach a leader.",
  unavailable: "This node cannot serve requests.",
};

/**
 * Links to the current page on the other nodes.
 * @param {{nodes: {id: number, api: string}[]}} props
 */
function OtherNodes({ nodes }) {
  const { pathname, search } = useLocation();
  const others = nodes
    .map(({ id, api }) => ({
      id,
      origin: /^https?:\/\//.test(api) ? api.replace(/\/$/, "") : `${location.protocol}//${api}`,
    }))
    .filter(({ origin }) => origin !== location.origin);
  if (others.length === 0) return null;
  return html`<p>Open this page on ${others.map(
    ({ id, origin }, at) => html`${at ? " or " : ""}<a href=${origin + pathname + search}>node ${id}</a>`,
  )}.</p>`;
}

export function Banners() {
  const { status, summary, lostAt } = useConnection();
  const cluster = useApi("/v1/cluster", {}, { intervalMs: 300_000 });
  return html`<div class="banners">
    ${
      status !== "live" &&
      html`<${Notice} tone="danger" role="alert">
      <p>
        <strong>${HEADLINES[status]}</strong> Contact with the cluster ended at ${formatTime(lostAt, { date: false })}, and
        actions are disabled. Retrying.${" "}
        ${status === "no_quorum" && html`<a href="/ui/cluster">See the nodes.</a>`}
      </p>
      <${OtherNodes} nodes=${cluster.data?.nodes ?? []} />
    <//>`
    }
    ${
      status === "live" &&
      summary?.freeze_reason != null &&
      html`<${Notice} tone="warning" role="status">
      <strong>The gateway is frozen</strong> and rejects new calls: <${Text} value=${summary.freeze_reason} />.
      An admin or approver can unfreeze it under <a href="/ui/leases">Leases</a>.
    <//>`
    }
  </div>`;
}
