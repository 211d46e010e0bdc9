// The tree of held and awaited scopes. Each expanded level loads its own page.

import { Badge } from "../components/badge.js";
import { Icon } from "../components/icon.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { formatCount } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { HolderList } from "./holders.js";

/** @import { Page, ScopeEntry } from "./types.js" */

/** @typedef {{open: string[], onToggle: (path: string) => void}} Expansion */

const PAGE_SIZE = 50;
const SHOWN_OF_CUT_LIST = 5;
/** The server stops counting a group's holders and waiters here. */
const MAX_COUNT = 100;

/** @param {number} count */
const capped = (count) => (count >= MAX_COUNT ? `${MAX_COUNT}+` : count);

/** @param {{entry: ScopeEntry, name: string, expansion: Expansion}} props */
function Group({ entry: { path, held, waiting }, name, expansion }) {
  const isOpen = expansion.open.includes(path);
  return html`<li>
    <div class="tree-group">
      <button type="button" class="tree-item" aria-expanded=${isOpen} onClick=${() => expansion.onToggle(path)}>
        <${Icon} name="chevron" /><${Text} mono value=${name} />
      </button>
      ${held > 0 && html`<span class="small muted nowrap">${capped(held)} held</span>`}
      ${waiting > 0 && html`<${Badge} tone="warning">${capped(waiting)} waiting<//>`}
      <a class="small nowrap tree-only" href=${urls.leases({ prefix: path })} aria-label="Show only ${path}">Show only</a>
    </div>
    ${isOpen && html`<div class="tree-children"><${Level} prefix=${path} expansion=${expansion} /></div>`}
  </li>`;
}

/** @param {{entry: ScopeEntry, name: string, receivedAt: number}} props */
function Leaf({ entry: { path, held, waiting, holders, waiters }, name, receivedAt }) {
  // A button to show all would show only the part that this response has.
  const isCut = held > holders.length || waiting > waiters.length;
  const end = isCut ? SHOWN_OF_CUT_LIST : undefined;
  return html`<li class="tree-leaf">
    <a class="tree-item" href=${urls.resource(path)} title=${path}><${Text} mono value=${name} /></a>
    <div>
      <${HolderList} scope=${path} holders=${holders.slice(0, end)} waiters=${waiters.slice(0, end)} receivedAt=${receivedAt} />
      ${isCut && html`<a class="small" href=${urls.resource(path)}>Show all: ${capped(held)} held, ${formatCount(waiting)} waiting</a>`}
    </div>
  </li>`;
}

/** @param {{prefix: string, contains: string, hasMore: boolean, isLater: boolean}} props */
function NoScopes({ prefix, contains, hasMore, isLater }) {
  if (hasMore) {
    return html`<${EmptyState} icon="search" title="No match on this page">
      One request examines a limited number of scopes. Continue with Next, or search within a group.
    <//>`;
  }
  if (isLater) return html`<${EmptyState} icon="search" title="No further match" />`;
  if (prefix || contains) {
    return html`<${EmptyState} icon="search" title="No matching scope is held or awaited">
      <a href=${urls.leases()}>Show all leases</a>, or look for ended ones in <a href=${urls.activity()}>Activity</a>.
    <//>`;
  }
  return html`<${EmptyState} icon="lock" title="No leases are held">
    A scope appears here while a run holds or awaits it. Try${" "}
    <code>ringfence lease exec --scope release/prod-eu -- sleep 60</code>.
  <//>`;
}

/** @param {{prefix: string, contains?: string, isRoot?: boolean, expansion: Expansion}} props */
function Level({ prefix, contains = "", isRoot = false, expansion }) {
  const pager = usePager(`${prefix} ${contains}`);
  // More open groups poll less often each.
  const intervalMs = isRoot ? 5000 : Math.max(5000, 2000 * expansion.open.length);
  const query = useApi(
    "/v1/scopes",
    { prefix, contains, limit: PAGE_SIZE, cursor: pager.cursor },
    { intervalMs },
  );
  const parentLength = isRoot ? 0 : prefix.length;
  return html`<${Loaded} query=${query}>${(
    /** @type {Page<ScopeEntry>} */ { items, next_cursor: next },
  ) => html`<div>
    ${items.length === 0 && isRoot && html`<${NoScopes} prefix=${prefix} contains=${contains} hasMore=${Boolean(next)} isLater=${pager.page > 1} />`}
    <ul class="plain-list tree-level">
      ${items.map((entry) => {
        const props = { key: entry.path, entry, name: entry.path.slice(parentLength) };
        return entry.group
          ? html`<${Group} ...${props} expansion=${expansion} />`
          : html`<${Leaf} ...${props} receivedAt=${query.receivedAt} />`;
      })}
    </ul>
    <${Pager} pager=${pager} next=${next} isEmpty=${items.length === 0 && !contains} label="Pages of ${prefix || "scopes"}" />
  </div>`}<//>`;
}

/**
 * Up and Down move between rows. Right expands a group; Left collapses it or moves to the parent.
 * @param {KeyboardEvent & {currentTarget: HTMLElement, target: HTMLElement}} event
 */
function onArrowKey(event) {
  const { currentTarget: tree, target, key } = event;
  const items = /** @type {HTMLElement[]} */ ([...tree.querySelectorAll(".tree-item")]);
  const index = items.indexOf(target);
  if (index < 0 || !key.startsWith("Arrow") || event.altKey || event.metaKey) return;
  event.preventDefault();
  const expanded = target.getAttribute("aria-expanded");
  if (key === "ArrowDown" || key === "ArrowUp") items[index + (key === "ArrowDown" ? 1 : -1)]?.focus();
  else if (expanded === (key === "ArrowRight" ? "false" : "true")) target.click();
  else if (key === "ArrowLeft")
    target.closest(".tree-children")?.parentElement?.querySelector("button")?.focus();
}

/** @param {{prefix: string, contains: string, expansion: Expansion}} props */
export const ScopeTree = (props) =>
  html`<div class="tree" onKeyDown=${onArrowKey}><${Level} isRoot ...${props} /></div>`;
