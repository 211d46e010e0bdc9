// Audit records as a table, newest first.

import { Badge } from "../components/badge.js";
import { Icon } from "../components/icon.js";
import { ApprovalLink, LeaseLink, OperationLink, ResourceLink, RunLink } from "../components/links.js";
import { Sentence } from "../components/sentence.js";
import { EmptyState, Loaded } from "../components/states.js";
import { JsonView, Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { formatTime, plural } from "../lib/format.js";
import { html, useState } from "../lib/ui.js";
import { LoadOlderButton } from "./journal.js";
import { FirstScope } from "./lease-scopes.js";
import { describe, facts, isRenewal, isWriteStep, writeOutcome } from "./records.js";
import { MarkIcon } from "./timeline/shapes.js";
import { Conflicts, WrittenResources } from "./written.js";

/** @import { AuditRecord } from "./types.js" */

const HEADERS = ["Time", "Event", "Actor", "Objects", "Record"];
const SHOWN_AT_FIRST = 20;

/** @param {{record: AuditRecord}} props */
export function RecordSummary({ record }) {
  const outcome = writeOutcome(record);
  const details = facts(record).join(" · ");
  return html`
    <div class="record-event">
      ${outcome && html`<${MarkIcon} kind=${outcome} />`}
      <span>${describe(record)}</span>
      ${record.error && html`<${Badge} tone="danger"><${Text} value=${record.error} /><//>`}
    </div>
    ${details && html`<div class="small muted"><${isWriteStep(record) ? Sentence : Text} value=${details} /></div>`}
    <${WrittenResources} record=${record} />
    <${Conflicts} record=${record} />`;
}

/** @param {{record: AuditRecord}} props */
export function RecordLinks({ record: { operation, approval, lease } }) {
  return html`<div class="record-links small">
    ${operation && html`<${OperationLink} id=${operation} />`}
    ${approval && html`<${ApprovalLink} id=${approval} />`}
    ${lease && html`<${LeaseLink} id=${lease} />`}
  </div>`;
}

/** @param {{record: AuditRecord}} props */
function Row({ record }) {
  const [isOpen, setOpen] = useState(false);
  const { run, principal, resource, resources = [] } = record;
  const pool = record.lease_details?.pool.map((scope) => ({ scope })) ?? [];
  const cells = [
    html`<${Time} millis date=${false} value=${record.at} />
      <div class="small muted">${formatTime(record.at).slice(0, 10)}</div>`,
    html`<${RecordSummary} record=${record} />`,
    [
      run && html`<${RunLink} id=${run} name=${record.job} />`,
      principal && html`<div class="small muted">${principal}</div>`,
    ],
    [
      resource && html`<${ResourceLink} resource=${resource} />`,
      resources.length > 1 && html`<span class="small muted"> and ${resources.length - 1} more</span>`,
      pool.length > 0 && html`<div class="small muted">Pool <${FirstScope} entries=${pool} /></div>`,
      (record.operation || record.approval || record.lease) && html`<${RecordLinks} record=${record} />`,
    ],
    html`<button type="button" class="record-toggle" aria-expanded=${isOpen} aria-label="Record ${record.seq}"
      onClick=${() => setOpen(!isOpen)}>${record.seq}<${Icon} name="chevron" /></button>`,
  ];
  return html`
    <tr>${cells.map((cell, index) => html`<td data-label=${HEADERS[index]}><div>${cell}</div></td>`)}</tr>
    ${isOpen && html`<tr class="record-json"><td colspan=${HEADERS.length}><${JsonView} value=${withoutNulls(record)} /></td></tr>`}`;
}

/** @param {AuditRecord} record */
const withoutNulls = (record) =>
  Object.fromEntries(Object.entries(record).filter(([, value]) => value !== null));

/** @param {{records: AuditRecord[]}} props Oldest first. */
export const RecordTable = ({ records }) => html`<table class="table records" aria-label="Audit records">
  <thead><tr>${HEADERS.map((header) => html`<th scope="col">${header}</th>`)}</tr></thead>
  <tbody>${records.toReversed().map((record) => html`<${Row} key=${record.seq} record=${record} />`)}</tbody>
</table>`;

/**
 * The children say what to do if there are no records.
 * @param {{journal: import("./journal.js").Journal, children: import("../lib/ui.js").Children}} props
 */
export function JournalTable({ journal, children }) {
  const [showsRenewals, setShowsRenewals] = useState(false);
  const [isExpanded, setExpanded] = useState(false);

  function loadOlder() {
    setExpanded(true);
    journal.loadOlder();
  }

  /** @param {import("./journal.js").Excerpt} excerpt */
  function content({ records, olderCursor }) {
    if (records.length === 0 && !olderCursor) {
      return html`<${EmptyState} icon="activity" title="No records">${children}<//>`;
    }
    const others = records.filter((record) => !isRenewal(record));
    const renewals = records.length - others.length;
    const listed = showsRenewals ? records : others;
    const isFolded = !isExpanded && listed.length > SHOWN_AT_FIRST;
    return html`<div>
      ${
        renewals > 0 &&
        html`<label class="card-note records-bar row">
          <input type="checkbox" checked=${showsRenewals} onChange=${() => setShowsRenewals(!showsRenewals)} />
          Show ${plural(renewals, "renewal")}
        </label>`
      }
      <${RecordTable} records=${isFolded ? listed.slice(-SHOWN_AT_FIRST) : listed} />
      <div class="card-note row spread">
        ${
          isFolded
            ? html`The newest ${SHOWN_AT_FIRST} records
              <button type="button" class="button small" onClick=${() => setExpanded(true)}>Show more</button>`
            : html`${olderCursor ? "The newest" : "All"} ${plural(records.length, "record")}
              <${LoadOlderButton} journal=${{ ...journal, loadOlder }} />`
        }
      </div>
    </div>`;
  }

  return html`<${Loaded} query=${journal} role="auditor" what="the journal">${content}<//>`;
}
