// Short labels for states and properties.

import { humanize } from "../lib/format.js";
import { html } from "../lib/ui.js";

/** @typedef {"neutral" | "info" | "success" | "warning" | "danger"} Tone */

/** @param {{tone?: Tone, children: import("../lib/ui.js").Children}} props */
export const Badge = ({ tone = "neutral", children }) => html`<span class="badge ${tone}">${children}</span>`;

/** @type {[Tone, string[]][]} */
const TONES = [
  ["success", ["active", "approved", "consumed", "done", "finished", "held", "succeeded"]],
  ["info", ["paused", "queued", "reserved", "running", "taken"]],
  ["warning", ["awaiting_approval", "pending", "stopped", "unknown", "waiting"]],
  ["danger", ["denied", "failed", "lost", "revoked"]],
];

/**
 * The state of an approval, operation, lease, run, job or write.
 * @param {{state: string}} props
 */
export const StateBadge = ({ state }) =>
  html`<${Badge} tone=${TONES.find(([, states]) => states.includes(state))?.[0]}>${humanize(state)}<//>`;
