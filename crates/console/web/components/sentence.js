// Sentences that the cluster words for a terminal.

import { html } from "../lib/ui.js";
import { Text } from "./text.js";
import { Time } from "./time.js";

const TIMESTAMP = /\b(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z)/;

/** @param {string} text */
const withLocalTimes = (text) =>
  text
    .split(TIMESTAMP)
    .map((part, at) =>
      at % 2 && !Number.isNaN(Date.parse(part))
        ? html`<${Time} value=${part} />`
        : html`<${Text} value=${part} />`,
    );

/**
 * Shows the parts in backticks as code, and the times outside them in the viewer's zone.
 * @param {{value: string | null | undefined}} props
 */
export const Sentence = ({ value }) =>
  html`<span>${(value ?? "")
    .split(/`([^`]+)`/)
    .map((part, at) =>
      at % 2 ? html`<code><${Text} value=${part} /></code>` : withLocalTimes(part),
    )}</span>`;
