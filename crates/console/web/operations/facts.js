// The properties of an operation.

import { DefinitionList } from "../components/layout.js";
import { ApprovalLink, LeaseLink, OperationLink, ResourceLink, RunLink } from "../components/links.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { gatewayCall, unconfirmedResponse } from "../gateway/call.js";
import { html } from "../lib/ui.js";
import { furtherActions, furtherResources } from "./resources.js";

/** @param {unknown} value */
const code = (value) => value != null && html`<${Text} mono value=${value} />`;
/** @param {string | null} value */
const time = (value) => value && html`<${Time} value=${value} />`;

/**
 * With `brief`, only what is needed to find the write at its target.
 * @param {{operation: any, brief?: boolean}} props
 */
export function OperationFacts({ operation, brief = false }) {
  const { run, lease } = operation.executor ?? operation;
  const reference = operation.result?.reference;
  const identifying = [
    ["Run", run && html`<${RunLink} id=${run} />`],
    ["Resource", html`<${ResourceLink} resource=${operation.resource} />`],
    ...furtherResources(operation),
    furtherActions(operation),
    ["Idempotency key", code(operation.key)],
    ["Business key", code(operation.business_key)],
    ["Reference", reference !== unconfirmedResponse(operation)?.location && code(reference)],
    ["Started", time(operation.started_at)],
    [
      operation.is_settled ? "Settled" : "Settles",
      operation.state === "unknown" && time(operation.settles_at),
    ],
    ["Detail", operation.detail && html`<${Text} value=${operation.detail} />`],
  ];
  const further = [
    ["Expected version", code(operation.expected_version)],
    ["Created by", html`<${Text} value=${operation.created_by} />`],
    ["Created", time(operation.created_at)],
    ["Ended", time(operation.ended_at)],
    ["Cancel reason", code(operation.cancel_reason)],
    ["Lease", lease && html`<${LeaseLink} id=${lease} />`],
    ["Approval", operation.approval && html`<${ApprovalLink} id=${operation.approval} />`],
    ["Rolls back", operation.undoes && html`<${OperationLink} id=${operation.undoes} />`],
    ["Fingerprint", !gatewayCall(operation.command) && code(operation.fingerprint)],
  ];
  return html`<${DefinitionList} items=${brief ? [["Operation", code(operation.id)], ...identifying] : [...identifying, ...further]} />`;
}
