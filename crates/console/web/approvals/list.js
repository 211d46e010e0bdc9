// The inbox's rows and filters.

import { Badge, StateBadge } from "../components/badge.js";
import { FilterInput } from "../components/filter.js";
import { ListRow } from "../components/split-list.js";
import { Text } from "../components/text.js";
import { Countdown } from "../components/time.js";
import { gatewayCall } from "../gateway/call.js";
import { ForcedBadge } from "../gateway/diff.js";
import { shortId } from "../lib/format.js";
import { abridge } from "../lib/text.js";
import { html } from "../lib/ui.js";
import { isAdmission } from "./operation.js";
import { effectOf, hasWarning } from "./pending.js";

/** @typedef {{q: string, action: string, warnings: string}} Filters */

/**
 * @param {{approval: any, runName: string | null, state: string, href: string, isOpen: boolean,
 *   receivedAt: number}} props
 */
export function RequestRow({ approval, runName, state, href, isOpen, receivedAt }) {
  const run = approval.requested_by_run;
  const isPending = state === "pending";
  const effect = effectOf(approval);
  const status = isPending
    ? html`<span class="small muted nowrap"><${Countdown} brief ms=${approval.expires_in_ms} receivedAt=${receivedAt} /> left</span>`
    : html`<${StateBadge} state=${state} />`;
  const origin = html`<span class="clipped"><${Text} value=${runName ?? (run ? shortId(run) : approval.requested_by)} /></span>${" "}
    ${
      !isAdmission(approval) &&
      !effect.startsWith(`${approval.action} ${approval.resource}`) &&
      html`<span class="clipped"><${Text} mono value=${approval.resource} /></span>`
    }`;
  return html`<${ListRow} id=${approval.id} href=${href} isOpen=${isOpen} isClosed=${!isPending} status=${status}
    title=${html`<${Text} ordered value=${abridge(effect)} />`} origin=${origin}>
    <${ForcedBadge} call=${gatewayCall(approval.command)} />${" "}
    ${hasWarning(approval) && html`<${Badge} tone="warning">Warning<//>`}${" "}
    ${approval.reversible === false && html`<${Badge} tone="danger">Irreversible<//>`}
  <//>`;
}

/** @param {{filters: Filters, actions: string[], onChange: (changes: Partial<Filters>) => void}} props */
export function RequestFilters({ filters, actions, onChange }) {
  const choices = [...new Set([...actions, filters.action])].filter(Boolean).sort();
  return html`<div class="inbox-filters">
    <${FilterInput} label="Filter requests" placeholder="Filter by effect, resource or run" value=${filters.q}
      onChange=${(/** @type {string} */ q) => onChange({ q })} />
    <select aria-label="Action" value=${filters.action}
      onChange=${(/** @type {{currentTarget: HTMLSelectElement}} */ event) => onChange({ action: event.currentTarget.value })}>
      <option value="">All actions</option>
      ${choices.map((action) => html`<option key=${action} value=${action}>${action}</option>`)}
    </select>
    <label class="row nowrap">
      <input type="checkbox" checked=${Boolean(filters.warnings)}
        onChange=${() => onChange({ warnings: filters.warnings ? "" : "1" })} />
      With warnings
    </label>
  </div>`;
}
