// Operations whose outcome is unknown.

import { Badge } from "../components/badge.js";
import { ActionButton } from "../components/dialog.js";
import { PageHeader } from "../components/layout.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Pager, usePager } from "../components/table.js";
import { Text } from "../components/text.js";
import { Ago } from "../components/time.js";
import { unconfirmedResponse } from "../gateway/call.js";
import { Part } from "../gateway/parts.js";
import { UNCONFIRMED_TITLE, UnconfirmedResponse } from "../gateway/response.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { html, useState } from "../lib/ui.js";
import { Blocked, isBlocking, useQueued } from "../operations/blocked.js";
import { OperationCommand } from "../operations/command.js";
import { OperationFacts } from "../operations/facts.js";
import { ResolveDialog, canResolve } from "../operations/resolve.js";
import { Settled } from "../operations/status.js";

const PAGE_SIZE = 20;

/** @param {{operation: any}} props */
function Unconfirmed({ operation }) {
  const response = unconfirmedResponse(operation);
  return (
    response && html`<${Part} label=${UNCONFIRMED_TITLE}><${UnconfirmedResponse} response=${response} /><//>`
  );
}

/** @param {{operation: any, queued: import("../lib/poll.js").Query<any>, stale: boolean, onResolve: () => void}} props */
const UnknownCard = ({
  operation,
  queued,
  stale,
  onResolve,
}) => html`<article class="card" aria-labelledby=${operation.id}>
  <div class="card-header">
    <h2 id=${operation.id}>
      <a href=${urls.operation(operation.id)}><${Text} value="${operation.action} ${operation.resource}" /></a>
    </h2>
    <${Badge} tone="warning">Started <${Ago} value=${operation.started_at ?? operation.created_at} /><//>
  </div>
  <div class="card-body review">
    <div class="stack">
      <${OperationFacts} brief operation=${operation} />
      <${Unconfirmed} operation=${operation} />
    </div>
    <div class="stack">
      <div><p class="label">What was sent</p><${OperationCommand} operation=${operation} /></div>
      ${
        isBlocking(operation)
          ? html`<div><p class="label">What it blocks</p><${Blocked} operation=${operation} queued=${queued} /></div>`
          : html`<div><p class="label">Other writes</p><p><${Settled} operation=${operation} /></p></div>`
      }
    </div>
  </div>
  <div class="card-footer">
    ${
      canResolve()
        ? html`<div class="actions decision"><${ActionButton} tone="primary" disabled=${stale} onClick=${onResolve}>Resolve<//></div>`
        : html`<p class="muted">To resolve it, ask for the <strong>approver</strong> role.</p>`
    }
  </div>
</article>`;

export function UnknownPage() {
  const pager = usePager();
  const query = useApi(
    "/v1/operations",
    { state: "unknown", limit: PAGE_SIZE, cursor: pager.cursor },
    { signal: (summary) => summary.unknown_operations },
  );
  /** @type {any[]} */
  const operations = query.data?.items ?? [];
  const queued = useQueued(operations.some(isBlocking));
  const [resolving, setResolving] = useState(/** @type {any} */ (null));
  return html`<${PageHeader} title="Unknown outcomes"
      description="Writes that may or may not have taken effect. Each stays listed until you check the target and resolve it." />
    <${Loaded} query=${query}>${(/** @type {any} */ page) => html`
      ${
        operations.length === 0 &&
        html`<div class="card"><${EmptyState} icon="check" title="Every outcome is known">
        An operation appears here if its response is lost or its lease ends while it runs. To check a past write,
        search the <a href="/ui/activity">activity</a>.
      <//></div>`
      }
      ${operations.map(
        (operation) => html`<${UnknownCard} key=${operation.id} operation=${operation} queued=${queued}
        stale=${query.stale} onResolve=${() => setResolving(operation)} />`,
      )}
      <${Pager} pager=${pager} next=${page.next_cursor} />
    `}<//>
    ${
      resolving &&
      html`<${ResolveDialog} operation=${resolving} onClose=${() => setResolving(null)}
      isUnknown=${operations.some(({ id }) => id === resolving.id)} />`
    }`;
}
