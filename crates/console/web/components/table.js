// Tables and their pages.

import { html, useLayoutEffect, useState } from "../lib/ui.js";

/**
 * A table whose rows become labelled blocks on a phone. With `compact`, the cells of a block share lines.
 * @template Row
 * @param {{label: string, rows: Row[], compact?: boolean, rowKey?: (row: Row) => unknown,
 *   columns: {label: string, cell: (row: Row) => import("../lib/ui.js").Children, class?: string}[]}} props
 */
export const Table = ({
  label,
  columns,
  rows,
  compact = false,
  rowKey,
}) => html`<table class=${compact ? "table compact" : "table"} aria-label=${label}>
  <thead>
    <tr>${columns.map((column) => html`<th scope="col" class=${column.class}>${column.label}</th>`)}</tr>
  </thead>
  <tbody>
    ${rows.map(
      (row, at) => html`<tr key=${rowKey ? rowKey(row) : at}>
        ${columns.map(
          (column) =>
            html`<td data-label=${column.label} class=${column.class}><div>${column.cell(row)}</div></td>`,
        )}
      </tr>`,
    )}
  </tbody>
</table>`;

/**
 * Tracks the cursors of the visited pages. A new `key` returns to the first page.
 * @param {string} [key]
 */
export function usePager(key = "") {
  const [state, setState] = useState({ key, cursors: /** @type {string[]} */ ([]) });
  const cursors = state.key === key ? state.cursors : [];
  return {
    cursor: cursors.at(-1),
    page: cursors.length + 1,
    next: (/** @type {string} */ cursor) => setState({ key, cursors: [...cursors, cursor] }),
    previous: () => setState({ key, cursors: cursors.slice(0, -1) }),
  };
}

/**
 * With `isEmpty`, a last page gives way to the one before it, so that it is not mistaken for an empty list.
 * @param {{pager: ReturnType<typeof usePager>, next?: string | null, isEmpty?: boolean, label?: string}} props
 */
export function Pager({ pager, next, isEmpty = false, label = "Pages" }) {
  useLayoutEffect(() => {
    if (isEmpty && !next && pager.page > 1) pager.previous();
  });

  if (pager.page === 1 && !next) return null;
  return html`<nav class="pager" aria-label=${label}>
    <span class="muted">Page ${pager.page}</span>
    <button type="button" class="button small" disabled=${pager.page === 1} onClick=${pager.previous}>Previous</button>
    <button type="button" class="button small" disabled=${!next} onClick=${() => next && pager.next(next)}>Next</button>
  </nav>`;
}
