// The resources and actions that an operation names besides its own.

import { ResourceLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { html } from "../lib/ui.js";

/** @param {string[] | undefined} resources */
const links = (resources) =>
  resources &&
  html`<ul class="plain-list resource-list">
    ${resources.map((resource) => html`<li key=${resource}><${ResourceLink} resource=${resource} /></li>`)}
  </ul>`;

/**
 * Returns items for a definition list. They are never shortened, so that an approver overlooks none.
 * @param {{other_resources?: string[], sources?: string[], covers?: string[]}} operation
 * @returns {[string, import("../lib/ui.js").Children][]}
 */
export const furtherResources = (operation) => [
  ["Also writes", links(operation.other_resources)],
  ["Also reads", links(operation.sources)],
  ["Also covers", links(operation.covers)],
];

/**
 * @param {{further_actions?: string[]}} operation
 * @returns {[string, import("../lib/ui.js").Children]}
 */
export const furtherActions = ({ further_actions: actions }) => [
  "Further actions",
  actions && html`<${Text} mono value=${actions.join(", ")} />`,
];
