// Everything that an approver reviews.

import { Badge } from "../components/badge.js";
import { DefinitionList } from "../components/layout.js";
import { ResourceLink, RunLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { gatewayCall } from "../gateway/call.js";
import { GatewayEffect, GatewayRequest, RawCommand } from "../gateway/request.js";
import { html } from "../lib/ui.js";
import { Command } from "../operations/command.js";
import { furtherActions } from "../operations/resources.js";
import { AllowanceTerms } from "./allowance.js";
import { Conflicts } from "./conflicts.js";
import { useFurtherResources } from "./resources.js";

/**
 * An agent can name any action `admit`, but only the cluster can give an operation the ID of its run.
 * @param {any} approval
 */
export const isAdmission = (approval) =>
  approval.action === "admit" &&
  approval.operation_id?.split("_")[1] === approval.requested_by_run?.split("_")[1];

/** @param {any} approval */
export function approvalTitle(approval) {
  if (approval.allowance) return "Allowance for a run";
  return isAdmission(approval) ? "Admit a run" : `${approval.action} ${approval.resource}`;
}

/** @param {{value: boolean | null}} props */
function Reversibility({ value }) {
  if (value == null) return html`<span class="muted">Not stated by the policy</span>`;
  return html`<${Badge} tone=${value ? "success" : "danger"}>${value ? "Reversible" : "Irreversible"}<//>`;
}

/** @param {{writes: any[]}} props */
const LastWrites = ({ writes }) => html`<ul class="plain-list stack tight">
  ${writes.map(
    (write) => html`<li key=${write.resource}>
    <${Text} mono value=${write.resource} /> is at version <${Text} mono value=${write.version} />
    <div class="small muted">
      Written <${Time} value=${write.at} />${write.run && html` by <${RunLink} id=${write.run} />`}
      ${write.changed_fields.length > 0 && html`; changed <${Text} value=${write.changed_fields.join(", ")} />`}
    </div>
  </li>`,
  )}
</ul>`;

/**
 * @param {any} approval
 * @param {ReturnType<typeof useFurtherResources>} further
 * @returns {[string, import("../lib/ui.js").Children][]}
 */
function facts(approval, further) {
  const { command, expected_version: version, last_writes: writes } = approval;
  if (isAdmission(approval)) {
    return [
      [
        "May lease",
        command?.allow
          ? html`<${Text} mono value=${command.allow.join(", ") || "nothing"} />`
          : html`<${Badge} tone="warning">Any resource<//>`,
      ],
      ["If denied", "The run is revoked"],
    ];
  }
  return [
    ["Resource", html`<${ResourceLink} resource=${approval.resource} />`],
    ...further.items,
    ["Action", html`<${Text} mono value=${approval.action} />`],
    furtherActions(further.operation),
    ["Reversibility", html`<${Reversibility} value=${approval.reversible} />`],
    [
      "Expected version",
      version == null ? html`<span class="muted">None</span>` : html`<${Text} mono value=${version} />`,
    ],
    ["Last write", writes.length > 0 && html`<${LastWrites} writes=${writes} />`],
    ["Conflicts", html`<${Conflicts} approval=${approval} />`],
  ];
}

/**
 * The request keeps the run's name after the run is evicted.
 * @param {any} approval
 */
export const requestingRun = ({ requested_by_run: run, command }) =>
  run && html`<${RunLink} id=${run} name=${gatewayCall(command)?.view?.run_name} />`;

/** @param {{approval: any}} props */
function Facts({ approval }) {
  const further = useFurtherResources(approval);
  return html`<${DefinitionList} items=${[
    ["Run", !gatewayCall(approval.command) && requestingRun(approval)],
    ["Requested by", html`<${Text} value=${approval.requested_by} />`],
    ["Requested at", html`<${Time} value=${approval.requested_at} />`],
    ...facts(approval, further),
  ]} />`;
}

/** @param {{approval: any, call: import("../gateway/call.js").Call}} props */
const GatewayApproval = ({ approval, call }) => html`<div class="stack">
  <${DefinitionList} items=${[["Run", requestingRun(approval)]]} />
  <${GatewayEffect} call=${call} effect=${approval.effect} />
  <div class="review"><${GatewayRequest} call=${call} /><${Facts} approval=${approval} /></div>
  <${RawCommand} call=${call} fingerprint=${approval.fingerprint} />
</div>`;

/** @param {{approval: any}} props */
export function ApprovalDetails({ approval }) {
  if (approval.allowance) return html`<${AllowanceTerms} ...${approval.allowance} />`;
  const call = gatewayCall(approval.command);
  if (call) return html`<${GatewayApproval} approval=${approval} call=${call} />`;
  return html`<div class="stack">
    ${approval.effect && html`<p class="effect"><span class="label">Effect</span><${Text} value=${approval.effect} /></p>`}
    <div class="review">
      <${Facts} approval=${approval} />
      <div>
        <p class="label">Exact command</p>
        <${Command} command=${approval.command} steps=${approval.steps} />
        <p class="hint fingerprint">Fingerprint <span class="mono">${approval.fingerprint}</span></p>
      </div>
    </div>
  </div>`;
}
