// Everything that an approver reviews.

import { DefinitionList } from "../components/layout.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { gatewayCall } from "../gateway/call.js";
import { GatewayEffect, GatewayRequest, GatewayWarnings, RawCommand } from "../gateway/request.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { Command, hasCommand } from "../operations/command.js";
import { Changes, MalformedSummary } from "../summary/changes.js";
import { AllowanceTerms } from "./allowance.js";
import { Facts, requestingRun } from "./facts.js";
import { isAdmission } from "./operation.js";

/** @import { Extent } from "./operation.js" */
/** @typedef {{approval: any, extent: Extent}} Props */

/**
 * @param {any} approval
 * @param {Extent} [extent]
 */
export function approvalTitle(approval, extent) {
  if (approval.allowance) return "Allowance for a run";
  if (isAdmission(approval)) return "Admit a run";
  return extent?.summary?.title ?? `${approval.action} ${approval.resource}`;
}

/** @param {Props} props */
function ExtentNotice({ approval, extent: { status, operation } }) {
  if (status === "failed" && approval.state === "pending") {
    return html`<${Notice} tone="warning">
      <strong>The changes and further resources of this request could not be loaded.</strong> You can approve it
      once they are shown.
    <//>`;
  }
  if (status !== "replaced" || !operation.approval) return null;
  return html`<${Notice}>
    A <a href=${urls.approval(operation.approval)}>newer approval</a> has replaced this one.
  <//>`;
}

/**
 * Shows the part of the effect that a summary or a gateway's view lacks: the fields that a rule shows, and the reason
 * that a request is repeated.
 * @param {Props} props
 */
function EffectNote({ approval: { effect, action, resource }, extent: { status, operation } }) {
  if (!effect || status === "loading") return null;

  const { further_actions: actions = [], covers } = operation;
  const subject = [`${action} ${resource}`, ...actions].join(", as ");
  const text = covers ? effect.replace(`; also covers ${covers.join(", ")}`, "") : effect;
  if (text === subject) return null;

  const note = text.startsWith(`${subject}; `) ? text.slice(`${subject}; `.length) : text;
  return html`<p class="effect-note prose"><span class="label">Note</span><${Text} value=${note} /></p>`;
}

/** @param {{approval: any}} props */
const ExactCommand = ({ approval: { command, steps, fingerprint } }) => html`<div>
  ${
    hasCommand({ command, steps }) &&
    html`<p class="label">Exact command</p><${Command} command=${command} steps=${steps} />`
  }
  <p class="hint fingerprint">Fingerprint <span class="mono">${fingerprint}</span></p>
</div>`;

/** @param {Props} props */
function SummarizedApproval({ approval, extent }) {
  const call = gatewayCall(approval.command);
  const request = call
    ? html`<div class="stack">
        <${GatewayRequest} call=${call} /><${RawCommand} call=${call} fingerprint=${approval.fingerprint} />
      </div>`
    : html`<${ExactCommand} approval=${approval} />`;

  return html`<${EffectNote} approval=${approval} extent=${extent} />
    ${call && html`<${GatewayWarnings} call=${call} />`}
    <div class="review summarized">
      <${Changes} summary=${extent.summary} resource=${approval.resource} />
      <${Facts} approval=${approval} extent=${extent} />
      ${request}
    </div>`;
}

/** @param {Props} props */
function PlainApproval({ approval, extent }) {
  const call = gatewayCall(approval.command);
  if (call) {
    return html`<${DefinitionList} items=${[["Run", requestingRun(approval)]]} />
      <${GatewayEffect} call=${call} effect=${approval.effect} />
      ${call.view?.summary && html`<${EffectNote} approval=${approval} extent=${extent} />`}
      <div class="review">
        <${GatewayRequest} call=${call} /><${Facts} approval=${approval} extent=${extent} withoutRun />
      </div>
      <${RawCommand} call=${call} fingerprint=${approval.fingerprint} />`;
  }
  return html`${approval.effect && html`<p class="effect"><span class="label">Effect</span><${Text} value=${approval.effect} /></p>`}
    <div class="review"><${Facts} approval=${approval} extent=${extent} /><${ExactCommand} approval=${approval} /></div>`;
}

/** @param {Props} props */
export function ApprovalDetails({ approval, extent }) {
  if (approval.allowance) return html`<${AllowanceTerms} ...${approval.allowance} />`;

  const { summary, operation } = extent;
  return html`<div class="stack">
    <${ExtentNotice} approval=${approval} extent=${extent} />
    ${!summary && operation.summary != null && html`<${MalformedSummary} value=${operation.summary} />`}
    <${summary ? SummarizedApproval : PlainApproval} approval=${approval} extent=${extent} />
  </div>`;
}
