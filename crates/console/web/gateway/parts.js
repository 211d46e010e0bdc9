// Frames for names and values from an agent or an upstream. They are always in a box and in a fixed-width font, which
// the console's own labels never are.

import { Text } from "../components/text.js";
import { html } from "../lib/ui.js";

/** @typedef {import("../lib/ui.js").Children} Children */

/** @param {{label: string, children: Children}} props */
export const Part = ({ label, children }) =>
  html`<div role="group" aria-label=${label}><p class="label">${label}</p>${children}</div>`;

/** @param {{label: string, children: Children}} props */
export const Folded = ({ label, children }) =>
  html`<details class="folded"><summary>${label}</summary><div class="stack tight">${children}</div></details>`;

/** @param {{value: string, ordered?: boolean}} props */
const Value = ({ value, ordered = false }) =>
  value === ""
    ? html`<em class="muted">empty</em>`
    : html`<${Text} mono ordered=${ordered} value=${value} />`;

/**
 * One line. A line feed appears as an escape, so that it differs from a wrapped line.
 * @param {{value: string}} props
 */
export const Line = ({ value }) => html`<pre class="verbatim"><${Text} ordered value=${value} /></pre>`;

/** @param {{value: string}} props */
export const Lines = ({ value }) =>
  html`<pre class="verbatim">${value.split(/\r?\n/).map((line, at) => [at > 0 && "\n", html`<${Text} ordered value=${line} />`])}</pre>`;

/** @param {{label: string, pairs: import("./call.js").Pair[]}} props */
export const Pairs = ({ label, pairs }) =>
  pairs.length > 0 &&
  html`<${Part} label=${label}>
    <table class="pairs">
      <tbody>
        ${pairs.map(
          ([name, value]) =>
            html`<tr><th scope="row"><${Value} ordered value=${name} /></th><td><${Value} value=${value} /></td></tr>`,
        )}
      </tbody>
    </table>
  <//>`;

/** @param {{names: string[]}} props */
export const Names = ({ names }) =>
  html`<ul class="names plain-list row">${names.map((name) => html`<li><${Value} ordered value=${name} /></li>`)}</ul>`;
