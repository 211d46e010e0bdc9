// The tool calls that a job has finished without, as its worker reported them.

import { Badge } from "../components/badge.js";
import { Section } from "../components/layout.js";
import { Notice } from "../components/states.js";
import { Table } from "../components/table.js";
import { Text } from "../components/text.js";
import { formatCount, plural } from "../lib/format.js";
import { html } from "../lib/ui.js";

/** @import { Job, UnappliedCall } from "./types.js" */

/** @type {Map<string, [label: string, meaning: string]>} */
const STATES = new Map([
  ["approved", ["Approved", "A person approved it, but the agent did not send it again."]],
  ["conflict", ["Conflict", "The data had changed since the agent read it."]],
  ["denied", ["Denied", "A person denied it."]],
  ["expired", ["Expired", "Its request for approval expired or was superseded."]],
  ["failed", ["Failed", "It was throttled or lost, or its tool crashed."]],
  ["half_done", ["Half done", "Only some of its writes took effect."]],
  ["held", ["Held", "It was never sent."]],
  ["pending", ["Pending", "Its request for approval was not decided."]],
  ["refused", ["Refused", "The tool or the service rejected it."]],
]);

/** @param {UnappliedCall} call */
function showState({ state, reason, is_written_later: isWrittenLater }) {
  const [label, meaning] = STATES.get(state) ?? [state];
  return html`<${Badge} tone=${isWrittenLater ? "neutral" : "warning"}>${label}<//>${" "}
    <span class="small muted">${meaning}</span>${" "}
    ${reason && html`<div>Reason: <q><${Text} value=${reason} /></q></div>`}`;
}

/** @type {{label: string, cell: (call: UnappliedCall) => unknown}[]} */
const COLUMNS = [
  { label: "Tool", cell: (call) => html`<${Text} mono value=${call.tool} />` },
  {
    label: "Arguments",
    cell: (call) => call.arguments && html`<${Text} mono ordered value=${call.arguments} />`,
  },
  { label: "State", cell: showState },
];

/** @param {{title: string, calls: UnappliedCall[], note: string | false}} props */
const Calls = ({ title, calls, note }) =>
  calls.length > 0 &&
  html`<${Section} flush title=${title} actions=${note && html`<span class="small muted">${note}</span>`}>
    <${Table} label=${title} columns=${COLUMNS} rows=${calls} />
  <//>`;

/** @param {{job: Job}} props */
export function ReportedCalls({ job: { unapplied_calls: calls = [], unapplied_count: count = 0 } }) {
  const open = calls.filter((call) => !call.is_written_later);
  const writtenLater = calls.filter((call) => call.is_written_later);

  return html`${
    count > 0 &&
    html`<${Notice} tone="warning">
      The job has finished without ${plural(count, "tool call")}. Check whether that work is still needed.
    <//>`
  }
    <${Calls} title="Tool calls that were not applied" calls=${open}
      note=${count > open.length && `The first ${open.length} of ${formatCount(count)}`} />
    <${Calls} title="Calls whose resource the job wrote later" calls=${writtenLater}
      note="These were not applied either, but a later call may have replaced them." />`;
}
