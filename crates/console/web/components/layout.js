// The structure of a page.

import { useTitle } from "../lib/title.js";
import { html, useId } from "../lib/ui.js";
import { Text } from "./text.js";

/** @typedef {import("../lib/ui.js").Children} Children */

/**
 * The page's heading, which also names the tab. The children are its actions.
 * With `isSentence`, the title quotes values, which must not reorder the words around them.
 * @param {{title: string, description?: Children, badge?: Children, parent?: {href: string, label: string},
 *   isSentence?: boolean, children?: Children}} props
 */
export function PageHeader({ title, description, badge, parent, isSentence = false, children }) {
  useTitle(title);
  return html`<header class="page-header">
    <div>
      ${parent && html`<a class="parent-link" href=${parent.href}>${parent.label}</a>`}
      <div class="page-title"><h1 class=${isSentence ? "prose" : undefined}><${Text} ordered=${isSentence} value=${title} /></h1>${badge}</div>
      ${description && html`<p class="muted">${description}</p>`}
    </div>
    ${children && html`<div class="actions">${children}</div>`}
  </header>`;
}

/**
 * A titled card. With `flush`, the content has no padding, as a table needs.
 * @param {{title: Children, actions?: Children, flush?: boolean, children: Children}} props
 */
export function Section({ title, actions, flush = false, children }) {
  const id = useId();
  return html`<section class="card" aria-labelledby=${id}>
    <div class="card-header"><h2 id=${id}>${title}</h2>${actions}</div>
    <div class=${flush ? "card-flush" : "card-body stack"}>${children}</div>
  </section>`;
}

/**
 * Labelled values. An item is omitted if its value is null, undefined or false.
 * @param {{items: [string, Children][]}} props
 */
export const DefinitionList = ({ items }) => html`<dl class="definitions">
  ${items
    .filter(([, value]) => value != null && value !== false)
    .map(([label, value]) => html`<div key=${label}><dt>${label}</dt><dd>${value}</dd></div>`)}
</dl>`;
