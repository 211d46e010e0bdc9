// The requests for approval that a job has paused for.

import { approvalTitle } from "../approvals/details.js";
import { pendingSignal } from "../approvals/pending.js";
import { StateBadge } from "../components/badge.js";
import { Section } from "../components/layout.js";
import { ApprovalLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Text } from "../components/text.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";

/** @param {{id: string}} props */
function Request({ id }) {
  const { data, error } = useApi(`/v1/approvals/${id}`, {}, { intervalMs: 30_000, signal: pendingSignal });
  return html`<li>${
    data
      ? html`<a href=${urls.approval(id)}><${Text} value=${approvalTitle(data)} /></a> <${StateBadge} state=${data.state} />`
      : html`<${ApprovalLink} id=${id} /> ${error?.status === 404 && html`<span class="muted">No longer retained</span>`}`
  }</li>`;
}

/** @param {{job: import("./types.js").Job}} props */
export function AwaitedApprovals({ job }) {
  // A job keeps the list while a worker continues it.
  if (!job.waits_for || !(job.is_ready || job.state === "expired")) return null;

  const items = job.waits_for.map((id) => html`<${Request} key=${id} id=${id} />`);
  return html`<${Section} title="Waits for">
    <${ShortList} items=${items} noun="requests" class="stack tight" limit=${10} />
  <//>`;
}
