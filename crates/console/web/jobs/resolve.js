// The form with which a person marks a step as done, or as to be run again.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { write } from "../lib/api.js";
import { html, useState } from "../lib/ui.js";

/** @import { HistoryEntry, Job } from "./types.js" */

const DECISIONS = [
  ["done", "Done", "Later attempts replay the step, whatever its arguments."],
  ["again", "Run again", "The next attempt runs the step, and the later rerunnable steps without a write."],
];

/**
 * Returns the last entry of each step by its name. A step gets another entry when it runs under a new key.
 * @param {HistoryEntry[]} entries Oldest first.
 */
export const latestSteps = (entries) =>
  new Map(entries.filter((entry) => entry.called_in !== null).map((entry) => [entry.name, entry]));

/** @param {{entry: HistoryEntry, onResolve: (entry: HistoryEntry) => void}} props */
export const ResolveButton = ({ entry, onResolve }) => html`<${ActionButton} small
  aria-label="Resolve entry ${entry.number}" onClick=${() => onResolve(entry)}>Resolve<//>`;

/**
 * @param {HistoryEntry} entry
 * @param {string} decision
 */
function caution(entry, decision) {
  if (decision === "again" && entry.outcome === "done" && !entry.undone_by) {
    return "This step's write has taken effect. Running the step again makes a second one.";
  }
  return "Check the target first. A wrong decision skips or repeats the step's write.";
}

/**
 * Returns the reason that a decision about the displayed entry cannot be sent.
 * @param {Job} job
 * @param {HistoryEntry} shown
 */
function blocker(job, shown) {
  if (job.continued_by) return "The job was assigned again. Resolve the step under its latest ID.";
  if (job.state === "taken") return "A worker holds the job. Stop that worker, or wait until it ends.";

  // A retry may have made the write since the person checked the target.
  const current = latestSteps(job.history).get(shown.name);
  const fields = /** @type {const} */ (["number", "attempt", "outcome", "is_finished"]);
  const hasChanged = fields.some((field) => current?.[field] !== shown[field]);
  return hasChanged && "The step has changed. Close this form, and check the history again.";
}

const ResultField = () => html`<div class="field">
  <label for="result">Result as JSON (optional)</label>
  <textarea id="result" name="result" rows="2" class="mono" spellcheck=${false}
    aria-describedby="result-hint"></textarea>
  <p id="result-hint" class="hint">The value that the step returns. Default: its own result, or else null.</p>
</div>`;

/**
 * `job` follows the cluster, and `entry` stays as it was when the form opened.
 * @param {{job: Job, entry: HistoryEntry, onClose: () => void}} props
 */
export function ResolveStepDialog({ job, entry, onClose }) {
  const [outcome, setOutcome] = useState("");

  /** @type {(reason: string, form: FormData) => Promise<unknown>} */
  function resolve(_, form) {
    // The result stays text, because parsing it would round large numbers.
    const [evidence, result] = ["evidence", "result"].map((name) => String(form.get(name) ?? "").trim());
    const body = { step: entry.name, outcome, evidence, result: result || undefined };
    return write("POST", `/v1/assignments/${job.id}/resolve`, body);
  }

  return html`<${ConfirmDialog} title="Resolve the step" confirmLabel="Resolve step" tone="primary" reason=${false}
    blocked=${blocker(job, entry)} onConfirm=${resolve} onClose=${onClose}>
    <p class="effect">
      <${Text} value=${entry.name} />
      ${entry.tool && html`<span class="label"><${Text} mono value="${entry.tool.name} ${entry.tool.arguments}" /></span>`}
      ${entry.target && html`<span class="label"><${Text} mono value=${entry.target} /></span>`}
    </p>
    <fieldset class="field">
      <legend>Decision</legend>
      ${DECISIONS.map(
        ([value, label, meaning]) => html`<label class="choice">
        <input type="radio" name="outcome" value=${value} required onChange=${() => setOutcome(value)} />
        <span><strong>${label}</strong> <span class="muted">${meaning}</span></span>
      </label>`,
      )}
    </fieldset>
    ${
      entry.operation &&
      entry.outcome !== "done" &&
      html`<p>This also ends the step's operation: an unsent one is canceled, and an unknown one is resolved for good.</p>`
    }
    <${Notice} tone="warning">${caution(entry, outcome)}<//>
    <div class="field">
      <label for="evidence">Evidence</label>
      <textarea id="evidence" name="evidence" rows="3" required aria-describedby="evidence-hint"></textarea>
      <p id="evidence-hint" class="hint">Describe or link to what you checked. It is recorded with your name.</p>
    </div>
    ${outcome === "done" && html`<${ResultField} />`}
  <//>`;
}
