// Pending approvals and run admissions: a list, and one request in full.

import { ApprovalCard } from "../approvals/card.js";
import { RequestFilters, RequestRow } from "../approvals/list.js";
import { usePendingRequests } from "../approvals/load.js";
import { hasWarning, matches } from "../approvals/pending.js";
import { PageHeader } from "../components/layout.js";
import { ListLinks, useSplitList } from "../components/split-list.js";
import { EmptyState, Loaded, Notice } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { formatCount } from "../lib/format.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { useRunNames } from "../lib/run-names.js";
import { hasRole } from "../lib/session.js";
import { useStableList } from "../lib/stable-list.js";
import { html, useState } from "../lib/ui.js";

/** @typedef {import("../approvals/list.js").Filters} Filters */
/** @typedef {import("../components/split-list.js").Entry} Entry */

const NothingPending =
  () => html`<div class="card"><${EmptyState} icon="check" title="Nothing is waiting for approval">
  New requests appear here at once. To require approval of an action, add <code>approval: per_operation</code> to
  its <a href="/ui/policies">policy rule</a>.
<//></div>`;

/** @param {Entry[]} entries */
const countPending = (entries) => formatCount(entries.filter(({ gone }) => !gone).length);

export function InboxPage() {
  const { searchParams } = useLocation();
  const [q, action, warnings] = ["q", "action", "warnings"].map((name) => searchParams.get(name) ?? "");
  const filters = { q, action, warnings };
  const chosen = searchParams.get("open")?.match(/^apr_\w+$/)?.[0];
  const nameOf = useRunNames();
  const pager = usePager();
  const query = usePendingRequests(pager.cursor);
  const { entries, clear } = useStableList(
    /** @type {any[] | undefined} */ (query.data?.items),
    pager.cursor,
  );
  // Only a request that was open has a known outcome. Loading the others would take a request for each.
  const [outcomes, setOutcomes] = useState(/** @type {Record<string, string>} */ ({}));
  const shown = entries.filter(
    ({ item }) =>
      matches(item, q, nameOf) && (!action || item.action === action) && (!warnings || hasWarning(item)),
  );
  const { open, next, rows, isListHidden } = useSplitList(shown, chosen);
  const urlOf = (/** @type {string | undefined} */ id) => urls.inbox({ ...filters, open: id });

  /** @param {{next_cursor: string | null}} page */
  const list = (page) => html`<section class="card inbox-list" aria-label="Requests" hidden=${isListHidden}>
    <${RequestFilters} filters=${filters} actions=${entries.map(({ item }) => item.action)}
      onChange=${(/** @type {Partial<Filters>} */ changes) => navigate(urls.inbox({ ...filters, ...changes }), { replace: true })} />
    <div class="inbox-count small muted">
      <span>${(q || action || warnings) && `${countPending(shown)} of `}${countPending(entries)} pending${(page.next_cursor || pager.cursor) && " on this page"}</span>
      <button type="button" class="button small" disabled=${!entries.some(({ gone }) => gone)} onClick=${clear}>Clear closed</button>
    </div>
    <ul class="plain-list request-rows" ref=${rows}>
      ${shown.map(
        ({ item, gone }) => html`<${RequestRow} key=${item.id} approval=${item} href=${urlOf(item.id)}
          runName=${item.requested_by_run && nameOf(item.requested_by_run)} isOpen=${item.id === open}
          state=${outcomes[item.id] ?? (gone ? "closed" : "pending")} receivedAt=${query.receivedAt} />`,
      )}
    </ul>
    ${
      shown.length === 0 &&
      html`<${EmptyState} icon="search" title="No request matches"><a href=${urls.inbox()}>Show all requests</a><//>`
    }
    <${Pager} pager=${pager} next=${page.next_cursor} isEmpty=${entries.length === 0} />
  </section>`;

  /** @param {string} id */
  const detail = (id) => html`<div class="stack tight">
    ${isListHidden && html`<${ListLinks} label="Requests" list=${urlOf(undefined)} next=${next && urlOf(next)} />`}
    <${ApprovalCard} key=${id} id=${id} entry=${entries.find(({ item }) => item.id === id)} list=${query}
      next=${next && urlOf(next)} takesFocus=${Boolean(chosen)} onOpen=${() => navigate(urlOf(id), { replace: true })}
      onClosed=${(/** @type {string} */ state) => setOutcomes((known) => ({ ...known, [id]: state }))} />
  </div>`;

  return html`<${PageHeader} title="Inbox"
      description=${!isListHidden && "Requests that wait for a decision, oldest first."} />
    ${!hasRole("approver") && html`<${Notice}>You can read these requests. To decide them, ask for the <strong>approver</strong> role.<//>`}
    <${Loaded} query=${query}>${(
      /** @type {any} */ page,
    ) => html`<div class=${open ? "inbox split" : "inbox"}>
      ${entries.length > 0 || pager.cursor ? list(page) : !isListHidden && html`<${NothingPending} />`}
      ${open && detail(open)}
    </div>`}<//>`;
}
