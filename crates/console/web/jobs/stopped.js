// A job that has reached its `max_attempts`, and the action that continues it.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { closeDialog, openDialog } from "../explore/dialog-host.js";
import { write } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { navigate, urls } from "../lib/router.js";
import { session } from "../lib/session.js";
import { html } from "../lib/ui.js";

/** @import { Job } from "./types.js" */

/** @param {Job} job */
const attempts = (job) => plural(job.max_attempts ?? 0, "attempt");

/** @param {{job: Job}} props */
function ContinueDialog({ job }) {
  async function continueJob() {
    const { id } = await write("POST", `/v1/assignments/${job.id}/continue`, {});
    navigate(urls.job(id));
  }

  return html`<${ConfirmDialog} title="Continue this job?" confirmLabel="Continue job" tone="primary" reason=${false}
    onConfirm=${continueJob} onClose=${closeDialog}>
    <p class="effect"><${Text} value=${job.job} /></p>
    <p>The job keeps its history, reserves its write set, and stops again after ${attempts(job)} without progress.</p>
    <${Notice} tone="warning">This starts no worker. Send a worker the ID that the job's page shows next, which may be a new one.<//>
  <//>`;
}

/** @param {{job: Job}} props */
export function StoppedNotice({ job }) {
  if (!job.is_stopped) return null;

  const isAssigner = session.value?.principals.includes(job.created_by);
  const confirm = () => openDialog(html`<${ContinueDialog} job=${job} />`);
  return html`<${Notice} tone="danger"><div class="stack tight">
    <p>
      <strong>The job has stopped after ${attempts(job)} without progress.</strong>${" "}
      ${job.state === "reserved" ? "It keeps its write set, because it has written." : "It holds no write set."}${" "}
      Remove the cause of the failures below, and then continue it.
    </p>
    ${
      isAssigner
        ? html`<p><${ActionButton} small onClick=${confirm}>Continue<//></p>`
        : html`<p>That needs the token of its assigner, <${Text} value=${job.created_by} />.</p>`
    }
  </div><//>`;
}
