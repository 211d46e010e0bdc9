// The verdict on an operation, a key or a resource.

import { Badge } from "../components/badge.js";
import { Icon } from "../components/icon.js";
import { DefinitionList, Section } from "../components/layout.js";
import { OperationLink, ResourceLink, RunLink } from "../components/links.js";
import { EmptyState, Loaded, Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { plural } from "../lib/format.js";
import { usePoll } from "../lib/poll.js";
import { describeRestore } from "../lib/restore.js";
import { urls } from "../lib/router.js";
import { html } from "../lib/ui.js";
import { investigate } from "./investigate.js";
import { RecordSummary, RecordTable } from "./record-table.js";

/** @import { Twin, Verdict } from "./verdict.js" */

const MAX_EVIDENCE = 6;
const MAX_VERDICTS = 5;
const MAX_RECORDS = 500;
const ICONS = { once: "check", repeated: "warning", none: "info", unknown: "unknown" };

/** @param {string[]} ids */
const operationLinks = (ids) =>
  ids.length > 0 &&
  html`<div class="record-links">
    ${ids.slice(-MAX_EVIDENCE).map((id) => html`<${OperationLink} id=${id} />`)}
    ${ids.length > MAX_EVIDENCE && html`<span class="muted">and ${ids.length - MAX_EVIDENCE} earlier</span>`}
  </div>`;

/** @param {{records: import("./types.js").AuditRecord[]}} props */
function Evidence({ records }) {
  const isRetry = (/** @type {{stage: string}} */ { stage }) =>
    Number(stage === "replayed" || stage === "rejected");
  const shown = records.toSorted((a, b) => isRetry(a) - isRetry(b)).slice(0, MAX_EVIDENCE);
  return html`<ol class="plain-list evidence">
    ${shown
      .sort((a, b) => a.seq - b.seq)
      .map(
        (record) => html`<li key=${record.seq}>
          <span class="muted"><${Time} millis value=${record.at} /></span>
          <div><${RecordSummary} record=${record} /></div>
        </li>`,
      )}
    ${records.length > shown.length && html`<li class="muted">${records.length - shown.length} more in the records below</li>`}
  </ol>`;
}

/** @type {Record<Twin["outcome"], [import("../components/badge.js").Tone, string]>} */
const TWIN_OUTCOMES = {
  succeeded: ["danger", "Succeeded"],
  unknown: ["warning", "Outcome unknown"],
  pending: ["warning", "Not executed yet"],
  not_since_restore: ["warning", "No write since the restore"],
  replayed: ["neutral", "Replayed by the target"],
  not_executed: ["neutral", "Not executed"],
};

/** @param {{twins: Twin[]}} props */
function Twins({ twins }) {
  const rank = (/** @type {Twin} */ twin) => Object.keys(TWIN_OUTCOMES).indexOf(twin.outcome);
  const shown = twins
    .toSorted((a, b) => rank(a) - rank(b) || b.record.seq - a.record.seq)
    .slice(0, MAX_EVIDENCE);
  const timeline = urls.resource(shown[0].record.resource ?? "");
  return html`<ul class="plain-list evidence" aria-label="Identical commands">
    ${shown.map(({ operation, outcome, record, run }) => {
      const [tone, label] = TWIN_OUTCOMES[outcome];
      return html`<li key=${record.seq}>
        <span class="muted"><${Time} millis value=${record.at} /></span>
        <${Badge} tone=${tone}>${label}<//>
        ${operation ? html`<${OperationLink} id=${operation} />` : html`<a href=${timeline}>Record ${record.seq}, without an operation</a>`}
        ${run && html`<span><span class="muted">by</span> <${RunLink} id=${run} /></span>`}
      </li>`;
    })}
    ${twins.length > shown.length && html`<li><a href=${timeline}>${twins.length - shown.length} more in the timeline</a></li>`}
  </ul>`;
}

/** @param {{verdict: Verdict}} props */
function VerdictCard({ verdict }) {
  const { kind, headline, detail, resource, action, operations, twins, evidence, limits } = verdict;
  return html`<section class="card verdict ${kind}" aria-label="Verdict">
    <div class="verdict-head">
      <${Icon} name=${ICONS[kind]} />
      <div><h2>${headline}</h2><p>${detail}</p></div>
    </div>
    <div class="card-body"><${DefinitionList} items=${[
      [
        "Write",
        operations &&
          resource &&
          html`<${Text} value=${action} /> <span class="muted">on</span> <${ResourceLink} resource=${resource} />`,
      ],
      ["Operation", operations && (operationLinks(operations) || "None was claimed")],
      ["Under other keys", twins.length > 0 && html`<${Twins} twins=${twins} />`],
      ["Evidence", evidence.length > 0 && html`<${Evidence} records=${evidence} />`],
      [
        "Limits",
        html`${limits.map((limit) => html`<p>${limit}</p>`)}
          <p class="muted">The journal has no record of writes that bypass both the cluster and the target's receipts.</p>`,
      ],
    ]} /></div>
  </section>`;
}

/** @type {(field: string, value: string) => import("../lib/poll.js").Query<import("./investigate.js").Findings>} */
const useFindings = (field, value) =>
  usePoll(`${field} ${value}`, () => investigate(field, value), { intervalMs: 20_000 });

/** @param {{resource: string}} props */
export function ResourceFindings({ resource }) {
  const query = useFindings("resource", resource);
  // The list of records below reports an invalid name.
  if (query.error?.status === 400) return null;
  return html`<${Loaded} query=${query} role="auditor" what="the journal">
    ${(/** @type {import("./investigate.js").Findings} */ { verdicts }) => html`
      ${verdicts.slice(0, MAX_VERDICTS).map((verdict) => html`<${VerdictCard} verdict=${verdict} />`)}
      ${
        verdicts.length > MAX_VERDICTS &&
        html`<${Notice} tone="warning">
          Not shown: ${plural(verdicts.length - MAX_VERDICTS, "more repeated or uncertain command")}. Search for an operation to see its verdict.
        <//>`
      }`}
  <//>`;
}

/** @type {Record<string, string>} */
const NO_RECORD_HINTS = {
  operation: "Check the ID and your tenant.",
  key: "A key is recorded only with an operation, or with a receipt that includes it.",
  business_key: "A business key is found only while its operation is retained.",
};

/** @param {{records: import("./types.js").AuditRecord[]}} props */
const Records = ({ records }) => html`<${Section} flush title="Records">
  ${records.length > 0 ? html`<${RecordTable} records=${records.slice(-MAX_RECORDS)} />` : html`<p class="card-body muted">No record has this event.</p>`}
  ${records.length > MAX_RECORDS && html`<p class="card-note">The newest ${MAX_RECORDS} of ${records.length} records</p>`}
<//>`;

/** @param {{field: string, value: string, event: string}} props The verdict uses the records of all events. */
export function Findings({ field, value, event }) {
  const query = useFindings(field, value);
  return html`<${Loaded} query=${query} role="auditor" what="the journal">
    ${(/** @type {import("./investigate.js").Findings} */ { verdicts, records, isComplete, restoredAt }) =>
      records.length === 0
        ? html`<div class="card"><${EmptyState} icon="search" title=${isComplete ? "No record found" : "No record found in the part that was read"}>
          This does not prove that nothing was executed. ${NO_RECORD_HINTS[field]} Search by resource, or
          run <code>ringfence audit reconcile --strict</code>.
          ${restoredAt && html`<p>${describeRestore(restoredAt)} Its journal starts at the restore.</p>`}
        <//></div>`
        : html`
          ${verdicts.map((verdict) => html`<${VerdictCard} verdict=${verdict} />`)}
          <${Records} records=${records.filter((record) => !event || record.event === event)} />`}
  <//>`;
}
