// Operations whose outcome is unknown: a list, and one operation in full.

import { Badge, StateBadge } from "../components/badge.js";
import { FilterInput } from "../components/filter.js";
import { PageHeader } from "../components/layout.js";
import { ListLinks, ListRow, useSplitList } from "../components/split-list.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago } from "../components/time.js";
import { formatCount, shortId } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { useRunNames } from "../lib/run-names.js";
import { useStableList } from "../lib/stable-list.js";
import { html } from "../lib/ui.js";
import { isBlocking } from "../operations/blocked.js";
import { UnknownCard, unknownSignal } from "../operations/unknown-card.js";

/** @import { Entry } from "../components/split-list.js" */

const PAGE_SIZE = 200;
const TITLE = "Unknown outcomes";

/**
 * @param {any} operation
 * @returns {string | null}
 */
const runOf = (operation) => (operation.executor ?? operation).run;

/**
 * Returns whether each word of `text` occurs in the action, resource, business key or run's name, or is an ID or key.
 * @param {any} operation
 * @param {string} text
 * @param {(run: string) => string | null} nameOf
 */
function matches(operation, text, nameOf) {
  const { id, key, action, resource, business_key: businessKey } = operation;
  const run = runOf(operation);
  const described = [action, resource, businessKey, run && nameOf(run)].join("\n").toLowerCase();
  const exact = [id, key, run].map((each) => each?.toLowerCase());
  const words = text.toLowerCase().split(/\s+/);
  return words.every((word) => described.includes(word) || exact.includes(word));
}

/** @param {Entry & {href: string, isOpen: boolean, nameOf: (run: string) => string | null}} props */
function Row({ item: operation, gone, href, isOpen, nameOf }) {
  const run = runOf(operation);
  const status = gone
    ? html`<${StateBadge} state="closed" />`
    : html`<span class="small muted nowrap"><${Ago} value=${operation.started_at ?? operation.created_at} /></span>`;
  const origin = html`<span class="clipped"><${Text} value=${run ? (nameOf(run) ?? shortId(run)) : operation.created_by} /></span>${" "}
    ${operation.business_key && html`<span class="clipped"><${Text} mono value=${operation.business_key} /></span>`}`;
  return html`<${ListRow} id=${operation.id} href=${href} isOpen=${isOpen} isClosed=${gone} status=${status}
    title=${html`<${Text} value="${operation.action} ${operation.resource}" />`} origin=${origin}>
    ${!gone && isBlocking(operation) && html`<${Badge} tone="warning">Blocking<//>`}
  <//>`;
}

const AllKnown = () => html`<${EmptyState} icon="check" title="Every outcome is known">
  An operation appears here if its response is lost or its lease ends while it runs. To check a past write,
  search the <a href="/ui/activity">activity</a>.
<//>`;

/** @param {Entry[]} entries */
const countUnknown = (entries) => formatCount(entries.filter(({ gone }) => !gone).length);

export function UnknownPage() {
  const { searchParams } = useLocation();
  const q = searchParams.get("q") ?? "";
  const chosen = searchParams.get("open")?.match(/^op_\w+$/)?.[0];
  const nameOf = useRunNames();
  const pager = usePager();
  const query = useApi(
    "/v1/operations",
    { state: "unknown", limit: PAGE_SIZE, cursor: pager.cursor },
    { signal: unknownSignal },
  );
  const { entries, clear } = useStableList(
    /** @type {any[] | undefined} */ (query.data?.items),
    pager.cursor,
  );
  const shown = entries.filter(({ item }) => matches(item, q, nameOf));
  const { open, next, rows, isListHidden } = useSplitList(shown, chosen);
  const urlOf = (/** @type {string | undefined} */ id) => urls.unknown({ q, open: id });
  const isAllKnown = query.data?.items.length === 0 && !pager.cursor;

  /** @param {{next_cursor: string | null}} page */
  const list = (page) => html`<section class="card inbox-list" aria-label=${TITLE} hidden=${isListHidden}>
    <div class="inbox-filters">
      <${FilterInput} label="Filter operations" placeholder="Filter by action, resource, key or run" value=${q}
        onChange=${(/** @type {string} */ text) => navigate(urls.unknown({ q: text }), { replace: true })} />
    </div>
    <div class="inbox-count small muted">
      <span>${q && `${countUnknown(shown)} of `}${countUnknown(entries)} unknown${(page.next_cursor || pager.cursor) && " on this page"}, oldest first</span>
      <button type="button" class="button small" disabled=${!entries.some(({ gone }) => gone)} onClick=${clear}>Clear closed</button>
    </div>
    <ul class="plain-list request-rows" ref=${rows}>
      ${shown.map(
        (entry) => html`<${Row} key=${entry.item.id} ...${entry} href=${urlOf(entry.item.id)}
          isOpen=${entry.item.id === open} nameOf=${nameOf} />`,
      )}
    </ul>
    ${
      shown.length === 0 &&
      html`<${EmptyState} icon="search" title="No operation matches"><a href=${urls.unknown()}>Show all unknown outcomes</a><//>`
    }
    <${Pager} pager=${pager} next=${page.next_cursor} isEmpty=${entries.length === 0} />
  </section>`;

  /** @param {string} id */
  const detail = (id) => html`<div class="stack tight">
    ${isListHidden && html`<${ListLinks} label=${TITLE} list=${urlOf(undefined)} next=${next && urlOf(next)} />`}
    <${UnknownCard} key=${id} id=${id} listed=${entries.find(({ item, gone }) => item.id === id && !gone)?.item}
      stale=${query.stale} next=${next && urlOf(next)} takesFocus=${Boolean(chosen)}
      onOpen=${() => navigate(urlOf(id), { replace: true })} />
  </div>`;

  return html`<${PageHeader} title=${TITLE}
      description=${!isListHidden && "Writes that may or may not have taken effect. Each stays listed until you check the target and resolve it."} />
    <${Loaded} query=${query}>${(
      /** @type {any} */ page,
    ) => html`<div class=${open ? "inbox split" : "inbox"}>
      ${isAllKnown ? !isListHidden && html`<div class="card"><${AllKnown} /></div>` : list(page)}
      ${open && detail(open)}
    </div>`}<//>`;
}
