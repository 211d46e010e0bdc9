/** The parts of `assign` and `take` that only an assignment without `strict` needs. */
import { LeaseLost, STOP_ATTEMPT, warnOnce } from "../common/errors.js";
import type { TakenLease } from "../lease.js";
import { isRunOver } from "../lease/keeper.js";
import type { Run } from "../run.js";

export function warnNotStrict(): void {
  warnOnce(
    "a retry of a job that is not strict can skip or repeat a write",
    "assign it with `assignJob`, and make its writes in `step` or after `resume`",
  );
}

export async function finish(run: Run, lease: TakenLease, assignment: string): Promise<void> {
  // The work may have returned early because the lease's signal aborted.
  lease.check();
  try {
    await run.session.send("POST", `/v1/assignments/${assignment}/finish`);
  } catch (error) {
    throw isRunOver(error) ? new LeaseLost(lease.id, "run_ended", STOP_ATTEMPT) : error;
  }
}
