// The tenant's policy document, read-only.

import { Badge } from "../components/badge.js";
import { DefinitionList, PageHeader, Section } from "../components/layout.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Table } from "../components/table.js";
import { JsonView, Text } from "../components/text.js";
import { formatActions, formatDuration, humanize, plural } from "../lib/format.js";
import { useApi } from "../lib/poll.js";
import { html } from "../lib/ui.js";

/** @type {(label: string, values: string[] | undefined) => unknown} */
const listed = (label, values) =>
  values?.length && html`${label} <${Text} mono value=${values.join(", ")} />`;

/** @param {{rule: any}} props */
function Requirements({ rule }) {
  const lines = [
    rule.lease === "forbidden" && "Optimistic leases only",
    rule.max_ttl_ms && `Lease TTL at most ${formatDuration(rule.max_ttl_ms)}`,
    listed("Leases must set", rule.require),
    rule.min_segments && `At least ${plural(rule.min_segments, "segment")}`,
    rule.one_at_a_time && "One operation at a time",
    rule.business_key === "required" && "Business key required",
    listed("Immutable reference in", rule.immutable),
    listed("Exact number in", rule.exact),
    listed("Approvers see", rule.show),
    rule.statement === "at_start" && "Statement issued at start",
    rule.reversible != null && (rule.reversible ? "Reversible" : "Irreversible"),
    rule.retention && `Audit retention class ${rule.retention}`,
  ].filter(Boolean);
  if (lines.length === 0) return html`<span class="muted">None</span>`;
  return html`<ul class="plain-list requirements">${lines.map((line) => html`<li>${line}</li>`)}</ul>`;
}

/** @param {{rule: any}} props */
function ApprovalRule({ rule }) {
  if (rule.deny) return html`<${Badge} tone="danger">Denied<//>`;
  const { approval_after: budget, approve_within_ms: within } = rule;
  const approval = rule.approval ?? (budget == null ? null : "per_run");
  if (!approval || approval === "none")
    return html`<span class="muted">${approval ? "None" : "Rollbacks only"}</span>`;
  return html`<${Badge} tone="warning">${humanize(approval)}<//>
    ${budget != null && html`<div class="small muted">after ${plural(budget, "object")} per run</div>`}
    ${within && html`<div class="small muted">within ${formatDuration(within)}</div>`}`;
}

/** @param {{rule: any}} props */
const Actions = ({ rule: { actions, when } }) =>
  html`${formatActions(actions)}${when && html`<div class="small">when <strong>${when.join(" or ")}</strong></div>`}`;

/** @type {{label: string, class?: string, cell: (rule: any) => unknown}[]} */
const COLUMNS = [
  { label: "Rule", class: "nowrap", cell: (rule) => `rules[${rule.index}]` },
  { label: "Scope", cell: (rule) => html`<${Text} mono value=${rule.scope} />` },
  { label: "Actions", cell: (rule) => html`<${Actions} rule=${rule} />` },
  { label: "Approval", cell: (rule) => html`<${ApprovalRule} rule=${rule} />` },
  { label: "Requirements", cell: (rule) => html`<${Requirements} rule=${rule} />` },
];

/** @param {{policies: any}} props */
function Policies({ policies }) {
  /** @type {any[]} */
  const rules = policies.rules;
  const retention = Object.entries(policies.retention_days ?? {}).map(
    ([name, days]) => `${name}: ${plural(days, "day")}`,
  );
  const operationDays = policies.operation_retention_days;
  return html`<${Section} flush title="Rules">
      ${
        rules.length > 0
          ? html`<${Table} compact label="Rules" columns=${COLUMNS} rows=${rules.map((rule, index) => ({ ...rule, index }))} />`
          : html`<${EmptyState} icon="policy" title="This tenant has no rules">
            An admin can require approvals and limit leases with <code>ringfence policy put</code>.
          <//>`
      }
    <//>
    <${Section} title="Settings">
      <${DefinitionList} items=${[
        [
          "Registered scopes",
          policies.registered
            ? html`<${Text} mono value=${policies.registered.join(", ") || "none"} />`
            : "No restriction",
        ],
        ["Audit retention", retention.join(", ") || "The nodes' default"],
        ["Operation retention", operationDays ? plural(operationDays, "day") : "The nodes' default"],
      ]} />
      <details class="document"><summary>Full document</summary><${JsonView} value=${policies} /></details>
    <//>`;
}

export function PoliciesPage() {
  const query = useApi("/v1/policies");
  return html`<${PageHeader} title="Policies"
      description=${html`The first rule that matches a resource, action and condition applies. An admin changes them with <code>ringfence policy put</code>.`} />
    <${Loaded} query=${query}>${(/** @type {any} */ policies) => html`<${Policies} policies=${policies} />`}<//>`;
}
