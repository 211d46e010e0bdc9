// The writes of an operation, as its approval and its own page show them.

import { ResourceLink } from "../components/links.js";
import { JsonView, Text } from "../components/text.js";
import { html } from "../lib/ui.js";

/**
 * Returns the request line of a gateway operation's command, or `undefined`.
 * @param {any} command
 */
export function gatewayRequest(command) {
  const request = command?.$gateway?.request;
  return typeof request === "string" ? request : undefined;
}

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

/** @param {{command: unknown, steps: any[]}} props */
export function Command({ command, steps }) {
  if (steps.length > 0) {
    return html`<ol class="steps plain-list stack">
      ${steps.map((step, at) => html`<${Step} step=${step} number=${at + 1} />`)}
    </ol>`;
  }
  return html`<div class="stack tight">
    <${JsonView} value=${command} />
    ${
      gatewayRequest(command) &&
      html`<p class="hint">
      The gateway records the body's digest and only the fields that its route shows. The body may have other fields.
    </p>`
    }
  </div>`;
}
