// The origin and the circumstances of a request. A fact without a value is omitted.

import { Badge } from "../components/badge.js";
import { DefinitionList } from "../components/layout.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { Ago, Time } from "../components/time.js";
import { gatewayCall } from "../gateway/call.js";
import { useRequestingJob } from "../jobs/find.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { furtherActions, furtherResources } from "../operations/resources.js";
import { useConflicts } from "./conflicts.js";
import { isAdmission } from "./operation.js";

/** @import { Extent } from "./operation.js" */
/** @typedef {[string, import("../lib/ui.js").Children][]} Items */

/**
 * The request keeps the run's name after the run is evicted.
 * @param {any} approval
 */
export const requestingRun = ({ requested_by_run: run, command }) =>
  run && html`<${RunLink} id=${run} name=${gatewayCall(command)?.view?.run_name} />`;

/** @param {{write: any, approval: any}} props */
function LastChange({ write: { resource, at, run, version, changed_fields: fields }, approval }) {
  const isLater = Date.parse(at) > Date.parse(approval.requested_at);
  return html`<li>
    ${run ? html`The run <${RunLink} id=${run} />` : "Another writer"} changed${" "}
    ${fields.length > 0 && html`<${Text} mono value=${fields.join(", ")} /> of${" "}`}
    <${Text} mono value=${resource} /> <${Ago} value=${at} />.
    <div class="small muted">
      ${
        isLater
          ? html`<strong class="tone-warning">The service reported this after the request, so the agent may not have seen it.</strong>`
          : "That was before this request."
      }${" "}
      ${approval.expected_version != null && html`It created version <${Text} mono value=${version} />.${" "}`}
      Changes that the service has not reported are not shown.
    </div>
  </li>`;
}

/** @param {any} approval */
const lastChanges = (approval) =>
  approval.last_writes.length > 0 &&
  html`<ul class="plain-list stack tight">
    ${approval.last_writes.map((/** @type {any} */ write) => html`<${LastChange} key=${write.resource} write=${write} approval=${approval} />`)}
  </ul>`;

/**
 * @param {any} approval
 * @returns {Items}
 */
const admissionFacts = ({ command }) => [
  [
    "May lease",
    command?.allow
      ? html`<${Text} mono value=${command.allow.join(", ") || "nothing"} />`
      : html`<${Badge} tone="warning">Any resource<//>`,
  ],
  ["If denied", "The run is revoked"],
];

/**
 * @param {any} approval
 * @param {Extent} extent
 * @returns {Items}
 */
function writeFacts(approval, { operation, summary }) {
  const { reversible, expected_version: version } = approval;
  return [
    ["Resource", html`<${ResourceLink} resource=${approval.resource} />`],
    ["Action", html`<${Text} mono value=${approval.action} />`],
    furtherActions(operation),
    ...furtherResources(operation, summary?.rows),
    [
      "Reversibility",
      reversible != null &&
        html`<${Badge} tone=${reversible ? "success" : "danger"}>${reversible ? "Reversible" : "Irreversible"}<//>`,
    ],
    ["Expected version", version != null && html`<${Text} mono value=${version} />`],
    ["Last change", lastChanges(approval)],
  ];
}

/**
 * With `withoutRun`, the caller shows the run.
 * @param {{approval: any, extent: Extent, withoutRun?: boolean}} props
 */
export function Facts({ approval, extent, withoutRun = false }) {
  const account = extent.summary?.account;
  const job = useRequestingJob(approval);
  const conflicts = useConflicts(approval);

  return html`<${DefinitionList} items=${[
    ["Job", job && html`<a href=${urls.job(job.id)}><${Text} value=${job.name} /></a>`],
    ["Agent's account", account ? html`<${Text} value=${account} />` : null],
    ["Run", !withoutRun && requestingRun(approval)],
    ["Requested by", approval.requested_by && html`<${Text} value=${approval.requested_by} />`],
    ["Requested at", html`<${Time} value=${approval.requested_at} />`],
    ...(isAdmission(approval) ? admissionFacts(approval) : writeFacts(approval, extent)),
    ["Conflicts", !isAdmission(approval) && conflicts],
  ]} />`;
}
