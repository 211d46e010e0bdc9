// Break-glass: an admin ends all leases that overlap a scope and acquires it.

import { ActionButton, ConfirmDialog } from "../components/dialog.js";
import { RunLink } from "../components/links.js";
import { Sentence } from "../components/sentence.js";
import { Notice } from "../components/states.js";
import { Text } from "../components/text.js";
import { CancelsJob, loadJobOfLease } from "../jobs/consequences.js";
import { write } from "../lib/api.js";
import { formatDuration, plural } from "../lib/format.js";
import { usePoll } from "../lib/poll.js";
import { navigate, urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html, useId, useState } from "../lib/ui.js";
import { closeDialog, openDialog } from "./dialog-host.js";
import { loadOccupancy } from "./queries.js";

const TTLS_MS = [60_000, 600_000, 1_800_000];
const DEFAULT_TTL_MS = 600_000;
const MAX_JOB_LOOKUPS = 20;

/**
 * Loads the jobs that would end with the first of these leases.
 * @param {import("./types.js").Holder[] | undefined} holders
 */
function useJobsOf(holders) {
  const leases = [...new Map(holders?.map((holder) => [holder.lease, holder])).values()];
  const checked = leases.slice(0, MAX_JOB_LOOKUPS);
  const { data, error } = usePoll(
    holders ? checked.map(({ lease }) => lease).join() : null,
    () => Promise.all(checked.map(loadJobOfLease)),
    { intervalMs: Infinity },
  );
  return {
    jobs: data?.filter((job) => job !== null) ?? [],
    isLoading: !data && !error,
    isPartial: Boolean(error) || leases.length > checked.length,
  };
}

/** @param {import("./queries.js").Occupancy} props */
function AffectedLeases({ holders, isPartial }) {
  if (holders.length === 0 && !isPartial) return html`<${Notice}>No lease is held on this scope now.<//>`;
  const count = plural(new Set(holders.map((holder) => holder.lease)).size, "lease");
  return html`<${Notice} tone="warning">
    <strong>This ends ${isPartial ? `at least ${count}; more are not listed` : count}:</strong>
    <ul class="plain-list affected">
      ${holders.map(
        (holder) => html`<li>
          <${RunLink} id=${holder.run} />, fence ${holder.fence} on <${Text} mono value=${holder.scope} />
        </li>`,
      )}
    </ul>
  <//>`;
}

/** @param {{scope: string}} props */
function BreakGlassDialog({ scope }) {
  const id = useId();
  const [ttlMs, setTtlMs] = useState(DEFAULT_TTL_MS);
  const { data, error } = usePoll(scope, () => loadOccupancy(scope), { intervalMs: 3000 });
  const affected = useJobsOf(data?.holders);

  /** @param {string} reason */
  async function acquire(reason) {
    const body = { write_set: [{ scope, mode: "exclusive" }], ttl_ms: ttlMs, break_glass: { reason } };
    const lease = await write("POST", "/v1/leases", { ...body, purpose: reason });
    navigate(urls.lease(lease.id));
  }

  const blocked =
    (!data || affected.isLoading) &&
    (error ? html`<${Sentence} value=${error.message} />` : "Checking the current holders…");
  return html`<${ConfirmDialog} title="Break glass?" confirmLabel="Break glass" blocked=${blocked}
    onConfirm=${acquire} onClose=${closeDialog}>
    <p>
      You acquire <strong><${Text} mono value=${scope} /></strong> exclusively, ahead of all waiters and
      lock delays. Every overlapping lease ends on all of its scopes, including any that is granted before you confirm.
      Its running operations become unknown, and if it is a job's, that job is canceled.
    </p>
    ${data && html`<${AffectedLeases} ...${data} />`}
    ${affected.jobs.map((job) => html`<${CancelsJob} key=${job.id} job=${job} />`)}
    ${affected.isPartial && html`<p class="hint">Not all of these leases were checked for a job.</p>`}
    <div class="field">
      <label for=${id}>Hold for</label>
      <select id=${id} value=${ttlMs}
        onChange=${(/** @type {{currentTarget: HTMLSelectElement}} */ event) => setTtlMs(Number(event.currentTarget.value))}>
        ${TTLS_MS.map((ms) => html`<option value=${ms}>${formatDuration(ms)}</option>`)}
      </select>
    </div>
  <//>`;
}

/** @param {{scope: string, small?: boolean}} props */
export function BreakGlassButton({ scope, small = false }) {
  if (!hasRole("admin")) return null;
  return html`<${ActionButton} tone="danger" small=${small}
    onClick=${() => openDialog(html`<${BreakGlassDialog} scope=${scope} />`)}>Break glass<//>`;
}
