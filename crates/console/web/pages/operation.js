// One operation, in any state.

import { StateBadge } from "../components/badge.js";
import { ActionButton } from "../components/dialog.js";
import { DefinitionList, PageHeader, Section } from "../components/layout.js";
import { Loaded } from "../components/states.js";
import { JsonView, Text } from "../components/text.js";
import { DialogHost } from "../explore/dialog-host.js";
import { gatewayCall, unconfirmedResponse } from "../gateway/call.js";
import { UNCONFIRMED_TITLE, UnconfirmedResponse } from "../gateway/response.js";
import { useResource } from "../gateway/writes.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";
import { Blocked, isBlocking, useQueued } from "../operations/blocked.js";
import { OperationCommand } from "../operations/command.js";
import { OperationFacts } from "../operations/facts.js";
import { ResolveDialog, canResolve } from "../operations/resolve.js";
import { RestoreNotice } from "../operations/restored.js";
import { StatusNotice } from "../operations/status.js";
import { Ahead } from "../operations/waiting.js";

/** @param {unknown} evidence */
const showEvidence = (evidence) =>
  typeof evidence === "string"
    ? evidence.split("\n").map((line) => html`<p><${Text} value=${line} /></p>`)
    : html`<${JsonView} value=${evidence} />`;

/** @param {{operation: any}} props */
function Unconfirmed({ operation }) {
  const response = unconfirmedResponse(operation);
  return (
    response &&
    html`<${Section} title=${UNCONFIRMED_TITLE}><${UnconfirmedResponse} response=${response} /><//>`
  );
}

/** @param {{operation: any}} props */
function Result({ operation }) {
  const { evidence, resolved_by: resolver } = operation;
  const result = unconfirmedResponse(operation) ? null : operation.result;
  const items = [
    ["Status", result?.status],
    ["Resolved by", resolver && html`<${Text} value=${resolver} />`],
    ["Evidence", evidence != null && showEvidence(evidence)],
  ];
  if (result?.body == null && !items.some(([, value]) => value)) return null;
  return html`<${Section} title="Result">
    <${DefinitionList} items=${items} />
    ${result?.body != null && html`<${JsonView} value=${result.body} />`}
  <//>`;
}

/** @param {{id: string}} props */
export function OperationPage({ id }) {
  const query = useApi(
    `/v1/operations/${id}`,
    {},
    { signal: (summary) => [summary.unknown_operations, summary.pending_approvals] },
  );
  const { data } = query;
  // Only its resource reports whether a gateway write is waiting, or still blocks others after a resend.
  const mayBeListed = data?.state === "queued" || (data?.state === "succeeded" && data.detail);
  const resource = useResource(mayBeListed && gatewayCall(data.command) ? data.resource : null);
  const write = resource.data?.writes?.find((/** @type {any} */ each) => each.operation === id);
  const isUnknown = data?.state === "unknown" || (data?.state === "succeeded" && write?.role === "blocking");
  const queued = useQueued(Boolean(data) && isBlocking(data));
  const [resolving, setResolving] = useState(/** @type {any} */ (null));
  return html`<${PageHeader} title=${data ? `${data.action} ${data.resource}` : "Operation"}
      badge=${data && !query.stale && html`<${StateBadge} state=${data.state} />`}
      description=${html`Operation <span class="mono">${id}</span>`}>
      ${data && hasRole("auditor") && html`<a class="button" href=${urls.activity({ operation: id })}>Audit records</a>`}
      ${isUnknown && canResolve() && html`<${ActionButton} tone="primary" disabled=${query.stale} onClick=${() => setResolving(data)}>Resolve<//>`}
    <//>
    <${Loaded} query=${query}>${(/** @type {any} */ operation) => html`
      ${!["succeeded", "failed"].includes(operation.state) && html`<${RestoreNotice} createdAt=${operation.created_at} />`}
      <${StatusNotice} operation=${operation} write=${write} />
      <div class="columns">
        <div class="stack">
          <${Section} title=${operation.started_at ? "What was sent" : "Command"}>
            <${OperationCommand} operation=${operation} />
          <//>
          <${Unconfirmed} operation=${operation} />
          ${operation.state === "queued" && write && html`<${Ahead} operation=${operation} resource=${resource} />`}
          ${isBlocking(operation) && html`<${Section} title="What it blocks"><${Blocked} operation=${operation} queued=${queued} /><//>`}
          <${Result} operation=${operation} />
        </div>
        <${Section} title="Details"><${OperationFacts} operation=${operation} /><//>
      </div>
    `}<//>
    ${resolving && html`<${ResolveDialog} operation=${resolving} isUnknown=${isUnknown} onClose=${() => setResolving(null)} />`}
    <${DialogHost} />`;
}
