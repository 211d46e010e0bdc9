// The gateway writes that block a resource, wait for it, were rejected or have settled.

import { Badge } from "../components/badge.js";
import { OperationLink, ResourceLink, RunLink } from "../components/links.js";
import { Sentence } from "../components/sentence.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { humanize } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { html } from "../lib/ui.js";
import { Line } from "./parts.js";

/**
 * An entry of a resource's `writes`. `request` is absent if the viewer's role may not read it.
 * @typedef {{role: string, operation: string, state: string, resource: string, action: string, run: string | null,
 *   requested_at: string, request: string | null, detail: string | null, settles_at: string | null}} Write
 */

/** The server's limits on the writes that block or wait, and on the others. */
const [MAX_OPEN, MAX_CLOSED] = [100, 5];

/** @type {Record<string, import("../components/badge.js").Tone>} */
const TONES = { blocking: "warning", waiting: "info", rejected: "danger", settled: "info" };

/**
 * Polls the holders and gateway writes of a resource.
 * @param {string | null} resource
 */
export const useResource = (resource) => useApi(resource && `/v1/resources/${encodeURIComponent(resource)}`);

/** @param {{write: Write}} props */
function Explanation({ write: { role, state, detail, settles_at: settlesAt } }) {
  if (role === "waiting") return "It has not been sent. It waits for a lease or for an earlier write.";
  if (role === "rejected") return html`Cause: <${Sentence} value=${detail} />`;
  if (role === "settled") return "Its outcome is unknown. It holds back only its own retry.";
  if (state === "running") return "It is being sent. Later writes wait for its response.";
  const doubt =
    state === "succeeded"
      ? "A resend succeeded, but an earlier copy may still take effect."
      : "Its outcome is unknown, and it may still take effect.";
  return settlesAt
    ? html`${doubt} Later writes wait until it settles at <${Time} value=${settlesAt} />.`
    : `${doubt} It blocks later writes until an approver resolves it.`;
}

/** @param {{write: Write}} props */
export const WriteSummary = ({ write }) => html`<div class="stack tight write-summary">
  ${write.request && html`<${Line} value=${write.request} />`}
  <p><${Explanation} write=${write} /></p>
  <div class="record-links small muted">
    <span><${Text} value=${write.action} /> <${ResourceLink} resource=${write.resource} /></span>
    ${write.run && html`<${RunLink} id=${write.run} />`}
    <span>requested <${Time} value=${write.requested_at} /></span>
    <${OperationLink} id=${write.operation} />
  </div>
</div>`;

/** @param {{writes: Write[]}} props */
function Limits({ writes }) {
  const open = writes.filter(({ role }) => role === "blocking" || role === "waiting").length;
  return html`${open >= MAX_OPEN && html`<p class="hint">Only the first ${MAX_OPEN} writes that block or wait are listed.</p>`}
    ${writes.length - open >= MAX_CLOSED && html`<p class="hint">Only the latest ${MAX_CLOSED} rejected or settled writes are listed.</p>`}`;
}

/** @param {{writes: Write[]}} props */
export const WriteList = ({ writes }) => html`<ul class="plain-list writes" aria-label="Gateway writes">
  ${writes.map(
    (write) => html`<li key=${write.operation}>
      <${Badge} tone=${TONES[write.role]}>${humanize(write.role)}<//>
      <${WriteSummary} write=${write} />
    </li>`,
  )}
</ul>
<${Limits} writes=${writes} />`;
