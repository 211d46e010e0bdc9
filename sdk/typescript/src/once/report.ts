import { Busy, Forbidden, InvalidRequest, OutcomeUnknown, Unavailable, warn } from "../common/errors.js";
import { now, sleep } from "../common/time.js";
import type { Ending, OperationResult } from "../common/types.js";
import { isRunOver } from "../lease/keeper.js";
import type { Api } from "../transport/api.js";
import { type Outcome, toResult } from "./outcome.js";

/** Time for which to retry an outcome that exists nowhere else. */
const PERSIST_MS = 300_000;
const RETRY_MS = 250;

/**
 * Reports an outcome. A failure is only a warning, because it must not hide the result from the caller. `signal` stops
 * the retries, but not the first send.
 */
export async function report(
  executor: Api,
  owner: Api,
  id: string,
  outcome: Outcome,
  signal?: AbortSignal,
): Promise<void> {
  const deadline = now() + PERSIST_MS;
  for (let sent = outcome; ;) {
    try {
      return await finish(executor, owner, id, sent.state, toResult(sent));
    } catch (error) {
      const isOutage = [Unavailable, OutcomeUnknown, Busy].some((type) => error instanceof type);
      if (error instanceof InvalidRequest && !sent.omitted) {
        sent = { ...sent, omitted: true };
        warn(`the cluster rejected the result of operation ${id}; return less data`, error);
      } else if (isOutage && now() < deadline && !signal?.aborted) {
        await sleep(RETRY_MS);
      } else {
        return warn(
          `failed to report operation ${id} as ${sent.state}; have an orchestrator resolve it`,
          error,
        );
      }
    }
  }
}

/** Another run's operation can only be completed by the orchestrator, and needs evidence once it is unknown. */
async function finish(
  executor: Api,
  owner: Api,
  id: string,
  state: Ending,
  result: OperationResult,
): Promise<void> {
  for (const api of new Set([executor, owner])) {
    try {
      await api.completeOperation(id, { state, result });
      return;
    } catch (error) {
      if (!(error instanceof Forbidden || isRunOver(error))) throw error;
    }
  }
  await owner.resolveOperation(id, {
    state,
    result,
    evidence: { source: "the result of the run-once function" },
  });
}
