/**
 * The approval of a step's write to a guard.
 *
 * The worker only claims an operation under the step's key. The cluster starts that operation once it is approved, and
 * ends it according to the step's events.
 */
import {
  ApprovalDenied,
  ApprovalPending,
  Forbidden,
  hasCode,
  LeaseLost,
  RingfenceError,
  Stale,
  STOP_ATTEMPT,
} from "../common/errors.js";
import { debugJob } from "../common/log.js";
import { quoted } from "../common/text.js";
import { now, sleep } from "../common/time.js";
import type { Operation } from "../common/types.js";
import type { TakenLease } from "../lease.js";
import { isRunOver } from "../lease/keeper.js";
import { problemOf } from "../request/evidence.js";
import { withoutRequestItems } from "../request/position-header.js";
import type { Prepared } from "../request/prepare.js";
import { isFreeze, waitUntilLifted } from "../transport/freeze.js";
import { findByKey } from "../transport/operations.js";

export const STATEMENT = "Ringfence-Approval";
/** Has the fingerprint of a denied command, for which a guard need not make another summary. */
export const DENIED = "Ringfence-Denied";
const ONE_VERSION = /^(?:W\/)?"?([^",*\s]+)"?$/;
const RETRY_MS = 250;

export interface Claim {
  resource: string;
  action: string;
  command: unknown;
  expected_version?: string;
  further_actions?: string[];
  covers?: string[];
  read_positions?: string;
  summary?: Record<string, unknown>;
}

interface Decision {
  /** `outdated` is a request that ended undecided, and `spent` a key that cannot get this approval. */
  kind: "approved" | "outdated" | "spent";
  statement?: string | null;
}

interface Wait {
  deadline: number;
  signal?: AbortSignal;
}

/** Returns the operation that a guard wants approved, if its response describes one. */
export async function claimFor({ init }: Prepared, response: Response): Promise<Claim | undefined> {
  const problem = (await problemOf(response)) as Partial<Claim & { error: string }>;
  const { error, resource, action, command, further_actions, covers, read_positions, summary } = problem;
  if (error !== "approval_required" || !resource || !action) return undefined;

  // Beside `Ringfence-If-Version`, `If-Match` is the application's own ETag.
  const condition = init.headers.get("Ringfence-If-Version") ?? init.headers.get("If-Match") ?? "";
  const version = ONE_VERSION.exec(condition)?.[1];
  return {
    resource,
    action,
    command,
    expected_version: version,
    further_actions,
    covers,
    read_positions: read_positions && withoutRequestItems(read_positions),
    summary,
  };
}

/** Returns the key's request for approval, if it has a summary. */
export async function summarizedRequest({ run }: TakenLease, key: string): Promise<Operation | undefined> {
  const operation = await findByKey(run, key).catch(ignoreClusterError);
  return operation?.summary ? operation : undefined;
}

/** Starts an approved operation by repeating its claim, and returns its statement. */
export async function startApproved({ run }: TakenLease, operation: Operation): Promise<string | undefined> {
  const { key, resource, action, command, expected_version, further_actions, covers } = operation;
  const { read_positions, summary } = operation;
  const claim = {
    resource,
    action,
    command,
    expected_version,
    further_actions,
    covers,
    read_positions,
    summary,
  };

  const claimed = await run.createOperation(key, claim).catch(ignoreClusterError);
  if (claimed?.state !== "running" || !claimed.approval) return undefined;
  return (await run.getApproval(claimed.approval).catch(ignoreClusterError))?.statement ?? undefined;
}

/** A failure only costs a dry run, after which the usual claim reports it. */
function ignoreClusterError(error: unknown): undefined {
  if (!(error instanceof RingfenceError)) throw error;
}

/** Requests an approval, or continues the key's request. Throws `ApprovalPending` or `ApprovalDenied`. */
export async function obtain(lease: TakenLease, key: string, claim: Claim, wait: Wait): Promise<Decision> {
  try {
    // A create can have asked before the job had read anything. With positions, it would ask again.
    const earlier = claim.read_positions && !claim.summary && (await findByKey(lease.run, key));
    if (earlier && !earlier.read_positions) claim = { ...claim, read_positions: undefined };
    return await claimUntilDecided(lease, key, claim, wait);
  } catch (error) {
    if (hasCode(error, "fingerprint_conflict", "key_retired")) return { kind: "spent" };
    if (isFreeze(error)) {
      await waitUntilLifted(lease.run, error, wait.signal);
      return { kind: "outdated" };
    }
    if (error instanceof Stale) return { kind: "outdated" };
    if (error instanceof Forbidden && error.problem?.field === "policy") {
      const message = `${claim.action} on ${claim.resource} was denied: ${error.problem.detail}`;
      throw new ApprovalDenied("approval_denied", message, { cause: error });
    }
    throw isRunOver(error) ? new LeaseLost(lease.id, "run_ended", STOP_ATTEMPT) : error;
  }
}

async function claimUntilDecided(
  lease: TakenLease,
  key: string,
  claim: Claim,
  { deadline, signal }: Wait,
): Promise<Decision> {
  const { run } = lease;
  for (;;) {
    lease.checkHeld();
    const { id, state, approval, cancel_reason } = await run.createOperation(key, claim, { signal });
    debugJob(lease, "the write needs the operation %s, which is %s", id, state);

    if (state === "running" || state === "unknown") {
      // An operation has no approval if the policy has changed since the grant.
      return {
        kind: "approved",
        statement: approval && (await run.getApproval(approval, { signal })).statement,
      };
    }

    if (state === "awaiting_approval" || cancel_reason === "approval_denied") {
      const decided = await run.waitForApproval(approval!, { waitMs: Math.max(0, deadline - now()), signal });
      if (decided.state === "denied") {
        const message = `${approval} was denied: ${quoted(decided.reason ?? "")}`;
        throw new ApprovalDenied("approval_denied", message, { operation: id });
      }
      if (decided.state !== "approved" && decided.state !== "consumed") return { kind: "outdated" };
    } else if (state !== "queued") {
      return { kind: "spent" };
    } else if (now() < deadline) {
      await sleep(RETRY_MS, signal);
    } else {
      const message = `${id} waits for another operation on its resource; call the step again`;
      throw new ApprovalPending("approval_pending", message, { operation: id });
    }
  }
}
