// The change that a gateway write would make, from the lines of a unified diff.

import { Badge } from "../components/badge.js";
import { Text } from "../components/text.js";
import { html } from "../lib/ui.js";
import { Part } from "./parts.js";

/** @type {Record<string, string>} */
const KINDS = { "+": "added", "-": "removed" };

/**
 * Returns "FORCED" or "DELETED" for the heading of such a ref. Content cannot imitate a heading, because the gateway
 * starts each of its lines with a sign, and a ref's name has no space.
 * @param {string} line
 */
const refLoss = (line) => /^@@ refs\/\S+: (FORCED|DELETED)\b/.exec(line)?.[1];

/** @param {{call?: import("./call.js").Call}} props */
export const ForcedBadge = ({ call }) =>
  call?.view?.diff?.some((line) => refLoss(line) === "FORCED") &&
  html`<${Badge} tone="danger">Forced push<//>`;

/**
 * The sign has its own column, so that a wrapped line cannot pass for another one. A tab appears as an arrow.
 * @param {{line: string}} props
 */
function DiffLine({ line }) {
  if (line.startsWith("@@")) {
    const heading = line.startsWith("@@ -") ? line : line.slice(3);
    return html`<div class=${refLoss(line) ? "diff-heading destructive" : "diff-heading"}><${Text} ordered value=${heading} /></div>`;
  }
  const sign = line.charAt(0);
  const text = line
    .slice(1)
    .split("\t")
    .map((part, at) => [
      at > 0 && html`<span class="diff-tab" title="Tab">→</span>`,
      html`<${Text} ordered value=${part} />`,
    ]);
  return html`<div class="diff-line ${KINDS[sign] ?? "context"}">
    <span>${sign}</span><span>${text}</span>
  </div>`;
}

/** @param {{lines: string[]}} props */
export const Diff = ({ lines }) => html`<${Part} label="Changes">
  <div class="diff mono">${lines.map((line) => html`<${DiffLine} line=${line} />`)}</div>
<//>`;
