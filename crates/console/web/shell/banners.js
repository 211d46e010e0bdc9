// Conditions that affect every page: a lost connection or quorum, an unreachable member, and a freeze.

import { Notice } from "../components/states.js";
import { FreezeBanner } from "../explore/freeze.js";
import { readHealth, useConnection, useMembers } from "../lib/connection.js";
import { formatTime } from "../lib/format.js";
import { useApi, usePoll } from "../lib/poll.js";
import { useLocation } from "../lib/router.js";
import { isOperator } from "../lib/session.js";
import { html } from "../lib/ui.js";

const HEALTH_INTERVAL_MS = 15_000;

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
  )}. Under another host name, you have to sign in again.</p>`;
}

function Degraded() {
  const members = useMembers();
  const lost = members.filter((member) => !member.reachable).map((member) => member.id);
  if (lost.length === 0) return null;
  const voters = members.filter((member) => member.voter);
  const spare = voters.filter((member) => member.reachable).length - (Math.floor(voters.length / 2) + 1);
  return html`<${Notice} tone="warning" role="status">
    <strong>Degraded: ${lost.length > 1 ? `nodes ${lost.join(", ")} are` : `node ${lost[0]} is`} unreachable.</strong>${" "}
    ${spare === 0 ? "One more failure stops the cluster." : "The cluster still serves requests."}${" "}
    <a href="/ui/cluster">See the nodes.</a>
  <//>`;
}

export function Banners() {
  // The operator's heartbeat already reads the health.
  usePoll(isOperator() ? null : "health", readHealth, { intervalMs: HEALTH_INTERVAL_MS });
  const { status, lostAt } = useConnection();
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
    ${status === "live" && html`<${Degraded} />`}
    ${status === "live" && html`<${FreezeBanner} />`}
  </div>`;
}
