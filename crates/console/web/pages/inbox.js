// Pending approvals and run admissions.

import { DecisionButtons, DecisionDialog, Outcome } from "../approvals/decision.js";
import { ApprovalDetails, approvalTitle } from "../approvals/details.js";
import { Badge, StateBadge } from "../components/badge.js";
import { PageHeader } from "../components/layout.js";
import { EmptyState, Loaded, Notice } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Countdown } from "../components/time.js";
import { gatewayCall } from "../gateway/call.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { useStableList } from "../lib/stable-list.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/ui.js";

/** @typedef {import("../approvals/decision.js").Decision} Decision */

const PAGE_SIZE = 20;

/** @param {{approval: any, gone: boolean, query: import("../lib/poll.js").Query<any>, onChoose: (decision: Decision) => void}} props */
function ApprovalCard({ approval, gone, query, onChoose }) {
  const final = useApi(gone ? `/v1/approvals/${approval.id}` : null, {}, { intervalMs: Infinity }).data;
  // A card never shrinks, so that the cards below it stay where they are.
  const card = useRef(/** @type {HTMLElement | null} */ (null));
  const lastHeight = useRef(0);
  useLayoutEffect(() => {
    if (!gone) lastHeight.current = card.current?.getBoundingClientRect().height ?? 0;
  });
  return html`<article class=${gone ? "card approval gone" : "card approval"} ref=${card} aria-labelledby=${approval.id}
    style=${{ minHeight: gone ? `${lastHeight.current}px` : null }}>
    <div class="card-header">
      <div class="row">
        <h2 id=${approval.id}><a href=${urls.approval(approval.id)}><${Text} value=${approvalTitle(approval)} /></a></h2>
        ${gatewayCall(approval.command) && html`<${Badge}>Gateway call<//>`}
      </div>
      <div class="approval-status">
        ${
          gone
            ? html`<${StateBadge} state=${final?.state ?? "closed"} />`
            : html`<${Badge} tone="warning"><${Countdown} ms=${approval.expires_in_ms} receivedAt=${query.receivedAt} /> left<//>`
        }
      </div>
    </div>
    <div class="card-body"><${ApprovalDetails} approval=${approval} /></div>
    <div class="card-footer">
      ${
        gone
          ? html`<p role="status"><${Outcome} approval=${final ?? {}} /></p>`
          : hasRole("approver")
            ? html`<${DecisionButtons} approval=${approval} disabled=${query.stale} onChoose=${onChoose} />`
            : html`<p class="muted">Waiting for an approver.</p>`
      }
    </div>
  </article>`;
}

export function InboxPage() {
  const pager = usePager();
  const query = useApi(
    "/v1/approvals",
    { state: "pending", limit: PAGE_SIZE, cursor: pager.cursor },
    { signal: (summary) => [summary.pending_approvals, summary.newest_pending_approval] },
  );
  const { entries, clear } = useStableList(query.data?.items, pager.cursor);
  const [decision, setDecision] = useState(/** @type {Decision | null} */ (null));
  return html`<${PageHeader} title="Inbox" description="Operations and runs that wait for a decision, oldest first.">
      ${entries.length > 0 && html`<button type="button" class="button small" disabled=${!entries.some(({ gone }) => gone)} onClick=${clear}>Clear closed</button>`}
    <//>
    ${!hasRole("approver") && html`<${Notice}>You can read these requests. To decide them, ask for the <strong>approver</strong> role.<//>`}
    <${Loaded} query=${query}>${(/** @type {any} */ page) => html`
      ${
        entries.length === 0 &&
        html`<div class="card"><${EmptyState} icon="check" title="Nothing is waiting for approval">
        New requests appear here at once. To require approval of an action, add <code>approval: per_operation</code> to
        its <a href="/ui/policies">policy rule</a>.
      <//></div>`
      }
      ${entries.map(({ item, gone }) => html`<${ApprovalCard} key=${item.id} approval=${item} gone=${gone} query=${query} onChoose=${setDecision} />`)}
      <${Pager} pager=${pager} next=${page.next_cursor} />
    `}<//>
    ${
      decision &&
      html`<${DecisionDialog} decision=${decision} onClose=${() => setDecision(null)}
      isPending=${entries.some(({ item, gone }) => item.id === decision.approval.id && !gone)} />`
    }`;
}
