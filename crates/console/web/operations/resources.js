// The resources and actions that an operation names besides its own.

import { ResourceLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { plural } from "../lib/format.js";
import { html } from "../lib/ui.js";

/** @param {string[] | undefined} resources */
const links = (resources) =>
  resources &&
  html`<ul class="plain-list resource-list">
    ${resources.map((resource) => html`<li key=${resource}><${ResourceLink} resource=${resource} /></li>`)}
  </ul>`;

/**
 * Counts the scopes that are rows of a summary, so that a wider one stands out.
 * @param {string[]} covers
 * @param {{resource?: string}[]} rows
 */
function showCovers(covers, rows) {
  const others = covers.filter((scope) => !rows.some((row) => row.resource === scope));
  const listed = covers.length - others.length;
  return html`${others.length > 0 && links(others)}${listed > 0 && `${plural(listed, "resource")} in the table of changes`}`;
}

/**
 * Returns items for a definition list. They omit only what the page lists in `rows`, so that an approver overlooks none.
 * @param {{other_resources?: string[], sources?: string[], covers?: string[]}} operation
 * @param {{resource?: string}[]} [rows]
 * @returns {[string, import("../lib/ui.js").Children][]}
 */
export const furtherResources = (operation, rows = []) => [
  ["Also writes", links(operation.other_resources)],
  ["Also reads", links(operation.sources)],
  ["Also covers", operation.covers && showCovers(operation.covers, rows)],
];

/**
 * @param {{further_actions?: string[]}} operation
 * @returns {[string, import("../lib/ui.js").Children]}
 */
export const furtherActions = ({ further_actions: actions }) => [
  "Further actions",
  actions && html`<${Text} mono value=${actions.join(", ")} />`,
];
