// The writes of an operation, as its approval and its own page show them.

import { ResourceLink } from "../components/links.js";
import { JsonView, Text } from "../components/text.js";
import { gatewayCall } from "../gateway/call.js";
import { GatewayEffect, GatewayRequest, RawCommand } from "../gateway/request.js";
import { html } from "../lib/ui.js";

/** @param {{step: any, number: number}} props */
const Step = ({ step, number }) => html`<li class="stack tight">
  <p>
    <strong>Step ${number}: <${Text} value=${step.action} /></strong> <${ResourceLink} resource=${step.resource} />
    ${step.expected_version != null && html`<span class="muted"> at version <${Text} mono value=${step.expected_version} /></span>`}
  </p>
  <${JsonView} value=${step.command} />
  <p class="muted">Compensation if a later step fails: <strong><${Text} value=${step.compensation.action} /></strong></p>
  <${JsonView} value=${step.compensation.command} />
</li>`;

/**
 * A write such as a deletion has no command.
 * @param {{command: unknown, steps: any[]}} write
 */
export const hasCommand = ({ command, steps }) => command != null || steps.length > 0;

/** @param {{command: unknown, steps: any[]}} props */
export function Command({ command, steps }) {
  if (steps.length > 0) {
    return html`<ol class="steps plain-list stack">
      ${steps.map((step, at) => html`<${Step} step=${step} number=${at + 1} />`)}
    </ol>`;
  }
  return html`<${JsonView} value=${command} />`;
}

/** @param {{operation: any}} props */
export function OperationCommand({ operation: { command, steps, approval, fingerprint } }) {
  const call = gatewayCall(command);
  if (!call) return html`<${Command} command=${command} steps=${steps} />`;
  return html`<div class="stack">
    <${GatewayEffect} call=${call} needsApproval=${approval != null} />
    <${GatewayRequest} call=${call} />
    <${RawCommand} call=${call} fingerprint=${fingerprint} />
  </div>`;
}
