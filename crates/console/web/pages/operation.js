// One operation, in any state.

import { StateBadge } from "../components/badge.js";
import { ActionButton } from "../components/dialog.js";
import { DefinitionList, PageHeader, Section } from "../components/layout.js";
import { Loaded, Notice } from "../components/states.js";
import { JsonView, Text } from "../components/text.js";
import { unconfirmedResponse } from "../gateway/call.js";
import { UNCONFIRMED_TITLE, UnconfirmedResponse } from "../gateway/response.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useState } from "../lib/ui.js";
import { Blocked, useQueued } from "../operations/blocked.js";
import { OperationCommand } from "../operations/command.js";
import { OperationFacts } from "../operations/facts.js";
import { ResolveDialog, canResolve } from "../operations/resolve.js";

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
  const isUnknown = data?.state === "unknown";
  const queued = useQueued(isUnknown);
  const [resolving, setResolving] = useState(/** @type {any} */ (null));
  return html`<${PageHeader} title=${data ? `${data.action} ${data.resource}` : "Operation"}
      badge=${data && !query.stale && html`<${StateBadge} state=${data.state} />`}
      description=${html`Operation <span class="mono">${id}</span>`}>
      ${data && hasRole("auditor") && html`<a class="button" href=${urls.activity({ operation: id })}>Audit records</a>`}
      ${isUnknown && canResolve() && html`<${ActionButton} tone="primary" disabled=${query.stale} onClick=${() => setResolving(data)}>Resolve<//>`}
    <//>
    <${Loaded} query=${query}>${(/** @type {any} */ operation) => html`
      ${
        isUnknown &&
        html`<${Notice} tone="warning">
        This write may have taken effect, or may still.${" "}
        ${canResolve() ? "Check the target, then resolve it." : html`To resolve it, ask for the <strong>approver</strong> role.`}
      <//>`
      }
      ${
        operation.state === "awaiting_approval" &&
        operation.approval &&
        html`<${Notice}>
        Nothing has been sent. <a href=${urls.approval(operation.approval)}>Review the approval.</a>
      <//>`
      }
      <div class="columns">
        <div class="stack">
          <${Section} title=${operation.started_at ? "What was sent" : "Command"}>
            <${OperationCommand} operation=${operation} />
          <//>
          <${Unconfirmed} operation=${operation} />
          ${isUnknown && html`<${Section} title="What it blocks"><${Blocked} operation=${operation} queued=${queued} /><//>`}
          <${Result} operation=${operation} />
        </div>
        <${Section} title="Details"><${OperationFacts} operation=${operation} /><//>
      </div>
    `}<//>
    ${resolving && html`<${ResolveDialog} operation=${resolving} isUnknown=${isUnknown} onClose=${() => setResolving(null)} />`}`;
}
