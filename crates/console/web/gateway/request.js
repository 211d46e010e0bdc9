// The request of a gateway operation: its effect in words, and then everything that was recorded.

import { DefinitionList } from "../components/layout.js";
import { Notice } from "../components/states.js";
import { JsonView, Text } from "../components/text.js";
import { formatBytes, plural } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { hasUnlistedSelection } from "./call.js";
import { Diff } from "./diff.js";
import { Folded, Line, Lines, Names, Pairs, Part } from "./parts.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./call.js").View} View */

/** @param {{call: Call, needsApproval: boolean}} props */
function Unrecorded({ call, needsApproval }) {
  if (call.isRedacted) {
    return html`<${Notice}>
      To see this request, ask for the <strong>approver</strong> or <strong>auditor</strong> role.
    <//>`;
  }
  if (!call.isLegacy && !needsApproval) {
    return html`<p class="hint">
      The body was not recorded, because this write needed no approval. It may have fields that are not shown here.
    </p>`;
  }
  return html`<${Notice} tone="warning">
    <strong>The body was not recorded.</strong> It may have fields that are not shown here, and an SSH command line is
    not shown at all.
  <//>`;
}

/** @param {{view: View}} props */
const Warnings = ({ view: { warnings = [], missing = [] } }) => html`
  ${warnings.map((warning) => html`<${Notice} tone="warning"><strong><${Text} ordered value=${warning} /></strong><//>`)}
  ${
    missing.length > 0 &&
    html`<${Notice} tone="warning">
    <strong>The request lacks ${plural(missing.length, "field")} that its route shows to approvers.</strong>
    <${Names} names=${missing} />
  <//>`
  }`;

/** @param {{call: Call, needsApproval?: boolean}} props */
export const GatewayWarnings = ({ call, needsApproval = true }) =>
  html`<div class="stack tight prose warnings">
  ${call.view ? html`<${Warnings} view=${call.view} />` : html`<${Unrecorded} call=${call} needsApproval=${needsApproval} />`}
</div>`;

/**
 * The effect and the warnings. `effect` stands in if the gateway recorded no summary.
 * @param {{call: Call, effect?: string | null, needsApproval?: boolean}} props
 */
export function GatewayEffect({ call, effect, needsApproval = true }) {
  const summary = call.view?.summary ?? effect;
  return html`<div class="stack tight prose">
    ${summary && html`<p class="effect"><span class="label">Effect</span><${Text} ordered value=${summary} /></p>`}
    <${GatewayWarnings} call=${call} needsApproval=${needsApproval} />
  </div>`;
}

/** @param {string | undefined} value */
const code = (value) => value && html`<code><${Text} ordered value=${value} /></code>`;

/** @param {{view: View}} props */
const SshCommand = ({ view }) => html`<${DefinitionList} items=${[
  ["Host", code(view.host)],
  ["Account", code(view.account)],
]} />
  <${Part} label="Command line"><${Line} value=${view.command_line} /><//>`;

/** @param {{view: View}} props */
const ToolCall = ({ view }) => html`<${DefinitionList} items=${[["Tool", code(view.tool)]]} />
  ${view.description && html`<${Part} label="Description from the server"><${Lines} value=${view.description} /><//>`}`;

/** @param {{call: Call}} props */
function Destination({ call: { view = {}, request } }) {
  if (view.command_line !== undefined) return html`<${SshCommand} view=${view} />`;
  if (view.tool !== undefined) return html`<${ToolCall} view=${view} />`;
  return html`<${Part} label="Request"><${Line} value=${view.request ?? request} /><//>`;
}

/** @param {{view: View}} props */
function BodyFacts({ view: { body_bytes: bytes, body_type: type } }) {
  if (!bytes) return null;
  const exact = plural(bytes, "byte");
  return html`<${DefinitionList} items=${[
    ["Body size", bytes < 1024 ? exact : `${formatBytes(bytes)} (${exact})`],
    ["Body type", code(type) || html`<span class="muted">Not stated</span>`],
  ]} />`;
}

/** @param {{call: Call}} props */
export function GatewayRequest({ call }) {
  if (call.isRedacted) return null;
  const { view = {} } = call;
  const { fields = [], hidden = [] } = view;
  const isHttp = view.command_line === undefined && view.tool === undefined;
  const headers = call.headers.filter(
    ([name, value]) => !(view.body_bytes && name === "content-type" && value === view.body_type),
  );
  return html`<div class="stack request">
    ${view.diff && html`<${Diff} lines=${view.diff} />`}
    <${Destination} call=${call} />
    <${Pairs} label=${isHttp ? "Fields" : "Arguments"} pairs=${fields} />
    ${view.text && html`<${view.diff ? Folded : Part} label="Body"><${Lines} value=${view.text} /><//>`}
    ${hasUnlistedSelection(call) && html`<${Part} label="Fields that the route selects"><${JsonView} value=${call.selected} /><//>`}
    ${hidden.length > 0 && html`<${Part} label="Hidden fields: sent, but not shown"><${Names} names=${hidden} /><//>`}
    ${isHttp && html`<${BodyFacts} view=${view} />`}
    <${Pairs} label="Headers" pairs=${headers} />
  </div>`;
}

/** @param {{call: Call, fingerprint: string}} props */
export const RawCommand = ({ call, fingerprint }) => html`<${Folded} label="Hashes and raw command">
  <p class="hint">Fingerprint <span class="mono">${fingerprint}</span></p>
  <${JsonView} value=${call.command} />
<//>`;
