// A response of the upstream that did not settle the outcome.

import { DefinitionList } from "../components/layout.js";
import { Text } from "../components/text.js";
import { plural } from "../lib/format.js";
import { html } from "../lib/ui.js";
import { Folded, Line, Lines, Pairs } from "./parts.js";

/** @typedef {import("./call.js").Unconfirmed} Unconfirmed */

export const UNCONFIRMED_TITLE = "Unconfirmed response";

/** @param {Unconfirmed} response */
function describeBody({ text, base64, incomplete }) {
  if (incomplete) return "Did not arrive completely, so the upstream may still be working on the write";
  if (base64) return `Binary, ${plural(Math.floor((base64.replaceAll("=", "").length * 3) / 4), "byte")}`;
  if (text === undefined) return "Not recorded";
  return text === "" && "Empty";
}

/**
 * The location is not a link, because the upstream chose it.
 * @param {{response: Unconfirmed}} props
 */
export function UnconfirmedResponse({ response }) {
  const { status, location, headers, text, base64 } = response;
  return html`<div class="stack tight">
    <p class="hint">The upstream sent this response. It does not prove that the write took effect.</p>
    <${DefinitionList} items=${[
      ["Status", status],
      ["Location", location && html`<code><${Text} ordered value=${location} /></code>`],
      ["Body", describeBody(response)],
    ]} />
    ${text && html`<div class="scrolling" role="group" aria-label="Response body" tabindex="0"><${Lines} value=${text} /></div>`}
    ${base64 && html`<${Folded} label="Body in base64"><${Line} value=${base64} /><//>`}
    ${headers.length > 0 && html`<${Folded} label="Response headers"><${Pairs} label="Headers" pairs=${headers} /><//>`}
  </div>`;
}
