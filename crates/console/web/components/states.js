// Notices, and the states of a page that has no current data to show.

import { useConnection } from "../lib/connection.js";
import { formatTime } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { Icon } from "./icon.js";
import { Sentence } from "./sentence.js";

/** @typedef {import("../lib/ui.js").Children} Children */

/** @param {{tone?: import("./badge.js").Tone, role?: string, children: Children}} props */
export function Notice({ tone = "info", role, children }) {
  const icon = tone === "success" ? "check" : tone === "warning" || tone === "danger" ? "warning" : "info";
  return html`<div class="notice ${tone}" role=${role}><${Icon} name=${icon} /><div>${children}</div></div>`;
}

/**
 * The children say what to do next.
 * @param {{title: string, icon?: import("./icon.js").IconName, children?: Children}} props
 */
export const EmptyState = ({ title, icon = "inbox", children }) => html`<div class="empty">
  <${Icon} name=${icon} />
  <p class="empty-title">${title}</p>
  <div class="muted">${children}</div>
</div>`;

/** @param {{role: string, what?: string}} props */
export const NeedsRole = ({
  role,
  what = "this",
}) => html`<${EmptyState} icon="lock" title="Your role cannot see ${what}">
  Ask an admin of the tenant for the <strong>${role}</strong> role, then sign in again.
<//>`;

/** @param {{error: import("../lib/api.js").ApiError, retry?: () => void}} props */
export function ErrorState({ error, retry }) {
  if (error.status === 404) {
    return html`<${EmptyState} icon="search" title="Not found">
      It belongs to another tenant, is no longer retained, or never existed. Check the link and your tenant.
    <//>`;
  }
  return html`<${EmptyState} icon="warning" title="Could not load this data">
    <p><${Sentence} value=${error.message} /></p>
    ${retry && error.isTransient && html`<button type="button" class="button" onClick=${retry}>Try again</button>`}
  <//>`;
}

/**
 * Renders a query's data with the function given as its child, and marks the data when it is out of date.
 * `role` is the role to ask for after a 403.
 * @template T
 * @param {{query: import("../lib/poll.js").Query<T>, role?: string, what?: string,
 *   children: (data: T) => Children}} props
 */
export function Loaded({ query, role, what, children }) {
  const { live } = useConnection();
  const { data, error, stale } = query;
  if (data === undefined) {
    if (error?.status === 403 && role) return html`<${NeedsRole} role=${role} what=${what} />`;
    if (error) return html`<${ErrorState} error=${error} retry=${query.refresh} />`;
    if (live) return html`<div class="loading" role="status">Loading…</div>`;
    return html`<${EmptyState} icon="warning" title="Waiting for the cluster">This loads when it responds again.<//>`;
  }
  const asOf = Date.now() - (performance.now() - query.receivedAt);
  return html`<div class=${stale ? "loaded stale" : "loaded"}>
    ${stale && html`<p class="stale-label">Out of date: last updated at ${formatTime(asOf, { date: false })}</p>`}
    <div class="loaded-content stack">${children(data)}</div>
  </div>`;
}
