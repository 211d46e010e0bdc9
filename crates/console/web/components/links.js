// Links to objects.

import { shortId } from "../lib/format.js";
import { urls } from "../lib/router.js";
import { useRunNames } from "../lib/run-names.js";
import { html } from "../lib/ui.js";
import { Text } from "./text.js";

/** @param {(id: string) => string} url */
const idLink =
  (url) =>
  (/** @type {{id: string, full?: boolean}} */ { id, full = false }) =>
    html`<a class=${full ? "mono" : "mono nowrap"} href=${url(id)} title=${id}>${full ? id : shortId(id)}</a>`;

export const ApprovalLink = idLink(urls.approval);
export const LeaseLink = idLink(urls.lease);
export const OperationLink = idLink(urls.operation);

/**
 * A run's name and, because an agent chooses the name, its ID.
 * @param {{id: string, name?: string | null}} props
 */
export function RunLink({ id, name }) {
  const nameOf = useRunNames();
  const shown = name ?? nameOf(id);
  return html`<a class="run-link" href=${urls.run(id)} title=${id}>
    ${shown && html`<${Text} value=${shown} />${" "}`}
    <span class=${shown ? "mono nowrap muted" : "mono nowrap"}>${shortId(id)}</span>
  </a>`;
}

/** @param {{resource: string}} props */
export const ResourceLink = ({ resource }) =>
  html`<a href=${urls.resource(resource)}><${Text} mono value=${resource} /></a>`;
