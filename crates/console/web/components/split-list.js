// A compact list with one item in full: beside it in a wide window, and in its place in a narrow one.

import { Store, useStore } from "../lib/store.js";
import { html, useEffect, useLayoutEffect, useRef } from "../lib/ui.js";

/** @typedef {import("../lib/ui.js").Children} Children */
/** @typedef {{item: any, gone: boolean}} Entry */

const wide = matchMedia("(min-width: 1101px)");
const isWide = new Store(wide.matches);
wide.addEventListener("change", () => isWide.set(wide.matches));

/**
 * Returns the first remaining item after the open one, continuing at the top of the list.
 * @param {Entry[]} entries
 * @param {string | undefined} open
 * @returns {string | undefined}
 */
function nextRemaining(entries, open) {
  const at = entries.findIndex(({ item }) => item.id === open);
  return [...entries.slice(at + 1), ...entries.slice(0, Math.max(0, at))].find(({ gone }) => !gone)?.item.id;
}

/**
 * Keeps the open item's row in view, and returns the focus to it when the item is left.
 * @param {string | undefined} open
 */
function useRowInView(open) {
  const rows = useRef(/** @type {HTMLElement | null} */ (null));
  const last = useRef(open);
  useLayoutEffect(() => {
    const list = rows.current;
    const row = list?.querySelector(`[data-id="${open ?? last.current}"]`);
    last.current = open;
    if (!list || !(row instanceof HTMLElement)) return;
    if (!open) return row.focus();
    // `scrollIntoView` would also scroll the page.
    const [inner, outer] = [row.getBoundingClientRect(), list.getBoundingClientRect()];
    list.scrollTop += Math.max(0, inner.bottom - outer.bottom) + Math.min(0, inner.top - outer.top);
  }, [open, rows.current === null]);
  return rows;
}

/**
 * Returns the IDs of the open item and the next one, and the `ref` for the list of rows. A wide window opens the
 * first item until the viewer has chosen one.
 * @param {Entry[]} entries
 * @param {string | undefined} chosen
 */
export function useSplitList(entries, chosen) {
  const hasRoom = useStore(isWide);
  /** @type {string | undefined} */
  const open = chosen ?? (hasRoom ? entries[0]?.item.id : undefined);
  const rows = useRowInView(open);
  return { open, next: nextRemaining(entries, open), rows, isListHidden: Boolean(open) && !hasRoom };
}

/**
 * A row's height does not depend on its state, so that the rows below it stay where they are.
 * @param {{id: string, href: string, isOpen: boolean, isClosed: boolean, title: Children, status: Children,
 *   origin: Children, children?: Children}} props The children are badges.
 */
export const ListRow = ({ id, href, isOpen, isClosed, title, status, origin, children }) => html`<li>
  <a class=${isClosed ? "request-row closed" : "request-row"} href=${href} aria-current=${isOpen ? "true" : null}
    data-id=${id}>
    <span class="request-effect prose">${title}</span>${" "}<span class="request-status">${status}</span>${" "}
    <span class="request-line small muted"><span class="request-origin">${origin}</span>${" "}${children}</span>
  </a>
</li>`;

/**
 * The links that replace the list in a narrow window.
 * @param {{label: string, list: string, next?: string}} props
 */
export const ListLinks = ({ label, list, next }) => html`<nav class="row spread" aria-label=${label}>
  <a class="button small" href=${list}>Back to the list</a>
  ${next && html`<a class="button small" href=${next}>Skip</a>`}
</nav>`;

/**
 * The link to the next item, in the footer of one that is closed.
 * @param {{href: string, takesFocus: boolean, children: Children}} props
 */
export function NextLink({ href, takesFocus, children }) {
  const link = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    if (takesFocus) link.current?.focus();
  }, [takesFocus]);
  return html`<div class="actions decision"><a class="button" href=${href} ref=${link}>${children}</a></div>`;
}
