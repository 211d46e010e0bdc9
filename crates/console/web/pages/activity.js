// The audit search.

import { PageHeader, Section } from "../components/layout.js";
import { NeedsRole } from "../components/states.js";
import { Findings, ResourceFindings } from "../explore/findings.js";
import { useJournal } from "../explore/journal.js";
import { JournalTable } from "../explore/record-table.js";
import { EVENTS } from "../explore/records.js";
import { refreshAll } from "../lib/poll.js";
import { navigate, urls, useLocation } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useEffect, useId, useState } from "../lib/ui.js";

/**
 * The searchable fields, by query parameter.
 * @type {Record<string, {label: string, example: string, hasVerdict?: boolean}>}
 */
const FIELDS = {
  key: { label: "Idempotency key", example: "charge-7f3a9c1e", hasVerdict: true },
  business_key: { label: "Business key", example: "order-1042", hasVerdict: true },
  operation: { label: "Operation", example: "op_…", hasVerdict: true },
  resource: { label: "Resource", example: "release/prod-eu" },
  run: { label: "Run", example: "run_…" },
};

/** @typedef {{field: string, value: string, event: string}} Search */

/** @param {Search} current */
function SearchForm(current) {
  const id = useId();
  const [{ field, value }, setDraft] = useState({ field: current.field, value: current.value });
  useEffect(() => setDraft(current), [current.field, current.value]);

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    if (field === current.field && value.trim() === current.value) refreshAll();
    else navigate(urls.activity({ [field]: value.trim(), event: current.event }));
  }

  /** @param {{currentTarget: HTMLSelectElement}} change */
  const selectEvent = ({ currentTarget }) =>
    navigate(urls.activity({ [field]: value.trim(), event: currentTarget.value }), { replace: true });

  return html`<form class="card card-body audit-search" role="search" onSubmit=${submit}>
    <div class="field">
      <label for="${id}-field">Search by</label>
      <select id="${id}-field" value=${field}
        onChange=${(/** @type {{currentTarget: HTMLSelectElement}} */ event) => setDraft({ field: event.currentTarget.value, value })}>
        ${Object.entries(FIELDS).map(([name, { label }]) => html`<option value=${name}>${label}</option>`)}
      </select>
    </div>
    <div class="field">
      <label for="${id}-value">Exact value</label>
      <input id="${id}-value" type="search" spellcheck=${false} autocomplete="off" placeholder=${FIELDS[field].example}
        value=${value}
        onInput=${(/** @type {{currentTarget: HTMLInputElement}} */ event) => setDraft({ field, value: event.currentTarget.value })} />
    </div>
    <div class="field">
      <label for="${id}-event">Event</label>
      <select id="${id}-event" value=${current.event} onChange=${selectEvent}>
        <option value="">All events</option>
        ${EVENTS.map(([name, description]) => html`<option value=${name}>${name}: ${description}</option>`)}
      </select>
    </div>
    <button class="button primary">Search</button>
  </form>`;
}

/** @param {Search} props */
function Records({ field, value, event }) {
  const journal = useJournal("/v1/audit", { [field]: value, event, limit: 100 });
  const isResource = field === "resource";
  const link =
    value &&
    html`<a href=${isResource ? urls.resource(value) : urls.run(value)}>${isResource ? "Show timeline" : "Show run"}</a>`;
  return html`${isResource && html`<${ResourceFindings} resource=${value} />`}
  <${Section} flush title=${value ? "Records" : "Latest records"} actions=${link}>
    <${JournalTable} journal=${journal}>
      The search needs the exact, case-sensitive value. <code>ringfence audit list</code> prints the whole journal.
    <//>
  <//>`;
}

export function ActivityPage() {
  const { searchParams } = useLocation();
  const field = Object.keys(FIELDS).find((name) => searchParams.get(name)) ?? "key";
  const event = EVENTS.find(([name]) => name === searchParams.get("event"))?.[0] ?? "";
  const search = { field, value: searchParams.get(field) ?? "", event };
  return html`
    <${PageHeader} title="Activity"
      description="The audit journal. Search for a key, an operation or a resource to see how often a command was executed." />
    ${
      hasRole("auditor")
        ? html`<${SearchForm} ...${search} /><${search.value && FIELDS[field].hasVerdict ? Findings : Records} ...${search} />`
        : html`<div class="card"><${NeedsRole} role="auditor" what="the journal" /></div>`
    }`;
}
