// The resources that a write changed, and the changes that made a guard reject one. Receipts report both.

import { ResourceLink, RunLink } from "../components/links.js";
import { ShortList } from "../components/short-list.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { formatCount } from "../lib/format.js";
import { html } from "../lib/ui.js";

/** @import { AuditRecord, ChangedParts, Edit, ResourceChanges, WrittenResource } from "./types.js" */

/**
 * Lists the columns and rows of a change. The result has untrusted text, and is empty if they are unknown.
 * @param {ChangedParts} parts
 */
export const describeParts = ({ columns = [], inserted = [], deleted = [] }) =>
  [
    ...columns,
    ...inserted.map((table) => `new rows of ${table}`),
    ...deleted.map((table) => `deleted rows of ${table}`),
  ].join(", ");

/** @param {WrittenResource} change */
export function describeWritten(change) {
  const notes = [
    describeParts(change),
    change.is_incomplete && "columns may be missing",
    change.version && `version ${change.version}`,
  ].filter(Boolean);
  return notes.length > 0 ? `${change.kind}: ${notes.join("; ")}` : change.kind;
}

/** @param {AuditRecord} record Has a `change_count`. */
export const describeUnlisted = ({ changes = [], change_count: count = 0 }) =>
  `${formatCount(count - changes.length)} more resources that are not listed`;

/** @param {{record: AuditRecord}} props */
export function WrittenResources({ record }) {
  const { changes = [], change_count: count, change_scopes: scopes = [] } = record;
  if (changes.length === 0 && !count) return null;

  const items = changes.map(
    (change) =>
      html`<li><${ResourceLink} resource=${change.resource} /> <${Text} value=${describeWritten(change)} /></li>`,
  );
  return html`<${ShortList} class="small" noun="resources" items=${items} />
    ${count && html`<p class="small">And ${describeUnlisted(record)}, within <${Text} mono value=${scopes.join(", ")} /></p>`}`;
}

/** @param {Edit} edit */
function showEdit(edit) {
  const author = edit.run
    ? html`<${RunLink} id=${edit.run} />`
    : html`<${Text} value=${edit.actor ?? "An unknown writer"} />`;
  const parts = describeParts(edit);
  return html`<div>
    <strong>${author}</strong> changed ${parts ? html`<${Text} mono value=${parts} />` : "unknown columns"}
    ${edit.at && html`${" "}at <${Time} value=${edit.at} />`}
  </div>`;
}

/** @param {ResourceChanges} conflict */
const showConflict = ({
  resource,
  read_version: read,
  current_version: current,
  edits = [],
  is_incomplete,
}) => html`<li>
  <${ResourceLink} resource=${resource} />${" "}
  <span class="muted"><${Text} value="${read ? `was read at version ${read}, and ` : ""}${current ? `had version ${current}` : "did not exist"}" /></span>
  ${edits.map(showEdit)}
  ${is_incomplete && html`<div class="muted">Some of its changes are not known.</div>`}
</li>`;

/** @param {{record: AuditRecord}} props */
export const Conflicts = ({ record: { conflicts = [] } }) =>
  conflicts.length > 0 &&
  html`<${ShortList} class="small" noun="resources" items=${conflicts.map(showConflict)} />`;

/**
 * Returns a receipt as it concerns one resource. Its versions are those of its route's resource, which can be another.
 * @param {AuditRecord} record
 * @param {string} resource
 * @returns {AuditRecord}
 */
export function narrowTo(record, resource) {
  if (!record.changes?.length) return record;

  const changes = record.changes.filter((change) => change.resource === resource);
  if (record.resource === resource) return { ...record, changes };
  return { ...record, changes, precondition: null, resulting_etag: changes[0]?.version ?? null };
}
