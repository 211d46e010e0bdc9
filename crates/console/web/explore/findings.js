// The verdict on an operation or key, followed by its records.

import { Icon } from "../components/icon.js";
import { DefinitionList, Section } from "../components/layout.js";
import { OperationLink, ResourceLink } from "../components/links.js";
import { EmptyState, Loaded } from "../components/states.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { plural } from "../lib/format.js";
import { usePoll } from "../lib/poll.js";
import { html } from "../lib/ui.js";
import { investigate } from "./investigate.js";
import { RecordSummary, RecordTable } from "./record-table.js";

/** @import { Verdict } from "./verdict.js" */

const MAX_EVIDENCE = 6;
const MAX_RECORDS = 500;
const ICONS = { once: "check", repeated: "warning", none: "info", unknown: "unknown" };

/** @param {string[]} ids */
const operationLinks = (ids) =>
  ids.length > 0 &&
  html`<div class="record-links">${ids.map((id) => html`<${OperationLink} id=${id} />`)}</div>`;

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

/** @param {{verdict: Verdict}} props */
function VerdictCard({ verdict }) {
  const { kind, headline, resource, action, replays, rejections, evidence, limits } = verdict;
  return html`<section class="card verdict ${kind}" aria-label="Verdict">
    <div class="verdict-head">
      <${Icon} name=${ICONS[kind]} />
      <div>
        <h2>${headline}</h2>
        <p>${plural(replays, "replay")} and ${plural(rejections, "rejection")}${replays + rejections > 0 && ", with no further effect"}</p>
      </div>
    </div>
    <div class="card-body"><${DefinitionList} items=${[
      [
        "Write",
        resource &&
          html`<${Text} value=${action} /> <span class="muted">on</span> <${ResourceLink} resource=${resource} />`,
      ],
      ["Operation", operationLinks(verdict.operations) || "None was claimed"],
      ["Evidence", evidence.length > 0 && html`<${Evidence} records=${evidence} />`],
      [
        "Not counted",
        verdict.similar.length > 0 &&
          html`Other operations with the same command: ${operationLinks(verdict.similar.slice(0, MAX_EVIDENCE))}`,
      ],
      [
        "Limits",
        html`${limits.map((limit) => html`<p>${limit}</p>`)}
          <p class="muted">The journal has no record of writes that bypass both the cluster and the target's receipts.</p>`,
      ],
    ]} /></div>
  </section>`;
}

/** @type {Record<string, string>} */
const NO_RECORD_HINTS = {
  operation: "Check the ID and your tenant.",
  key: "A key is recorded only with an operation, or with a receipt that includes it.",
  business_key: "A business key is found only while its operation is retained.",
};

/** @param {{field: string, value: string}} props */
export function Findings({ field, value }) {
  const query = usePoll(`${field} ${value}`, () => investigate(field, value), { intervalMs: 20_000 });
  return html`<${Loaded} query=${query} role="auditor" what="the journal">
    ${(/** @type {import("./investigate.js").Findings} */ { verdicts, records, isComplete }) =>
      records.length === 0
        ? html`<div class="card"><${EmptyState} icon="search" title=${isComplete ? "No record found" : "No record found in the part that was read"}>
          This does not prove that nothing was executed. ${NO_RECORD_HINTS[field]} Search by resource, or
          run <code>ringfence audit reconcile --strict</code>.
        <//></div>`
        : html`
          ${verdicts.map((verdict) => html`<${VerdictCard} verdict=${verdict} />`)}
          <${Section} flush title="Records">
            <${RecordTable} records=${records.slice(-MAX_RECORDS)} />
            ${records.length > MAX_RECORDS && html`<p class="card-note">The newest ${MAX_RECORDS} of ${records.length} records</p>`}
          <//>`}
  <//>`;
}
