// Untrusted text and commands.

import { ExactNumber } from "../lib/json.js";
import { splitEscapes, splitRightToLeft } from "../lib/text.js";
import { html } from "../lib/ui.js";

/** @param {string} text */
const isolateWords = (text) =>
  splitRightToLeft(text).map((part, at) => (at % 2 ? html`<bdi>${part}</bdi>` : part));

/**
 * Text from an agent: isolated from the text around it, with invisible characters highlighted as escapes.
 * With `ordered`, right-to-left words cannot swap places with their neighbours, as two arguments of `mv` would.
 * @param {{value: unknown, mono?: boolean, ordered?: boolean}} props
 */
export function Text({ value, mono = false, ordered = false }) {
  const parts = splitEscapes(String(value ?? "")).map((part, at) =>
    at % 2
      ? html`<span class="escape" title="Invisible character">${part}</span>`
      : ordered
        ? isolateWords(part)
        : part,
  );
  return html`<bdi dir="ltr" class=${mono ? "text mono" : "text"}>${parts}</bdi>`;
}

/** @param {string} value */
const quoted = (value) => html`<${Text} value=${JSON.stringify(value)} />`;

/**
 * @param {unknown} value
 * @param {string} indent
 * @returns {import("../lib/ui.js").Children}
 */
function tokens(value, indent) {
  if (typeof value === "string") return html`<span class="json-string">${quoted(value)}</span>`;
  if (value === null || typeof value !== "object" || value instanceof ExactNumber) {
    return html`<span class="json-literal">${String(value)}</span>`;
  }
  const isArray = Array.isArray(value);
  const inner = `${indent}  `;
  const members = Object.entries(value).map(([name, member], at) => [
    `${at ? "," : ""}\n${inner}`,
    isArray ? null : [quoted(name), ": "],
    tokens(member, inner),
  ]);
  return [isArray ? "[" : "{", members, members.length ? `\n${indent}` : "", isArray ? "]" : "}"];
}

/**
 * A JSON value in full. It wraps, and never scrolls or truncates, so no part can be overlooked.
 * @param {{value: unknown}} props
 */
export const JsonView = ({ value }) => html`<pre class="json">${tokens(value ?? null, "")}</pre>`;
