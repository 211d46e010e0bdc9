/** Detection of a run-once call or a gateway write that is blocked by the run-once function that made it. */
import { Conflict, RingfenceError, warnOnce } from "../common/errors.js";
import type { OperationRequest } from "../common/types.js";
import { problemOf } from "../request/evidence.js";
import { enclosingAttempts } from "../request/invocation.js";
import type { Attempt } from "./attempt.js";

/** Time for the outer function to return, in case it does not await the call. */
export const NESTING_GRACE_MS = 1000;

/** Returns the enclosing attempt whose lease or operation caused this error. */
export function blockingCaller(error: unknown, { resource }: OperationRequest): Attempt | undefined {
  if (!(error instanceof RingfenceError)) return undefined;
  return enclosingAttempts().find(
    ({ lease, operation }) =>
      error.operation === operation.id ||
      error.problem?.conflicts?.some((conflict) => conflict.lease === lease.id) ||
      (error.code === "already_held" && operation.resource === resource),
  );
}

export function deadlock({ operation }: Attempt, { action, resource }: OperationRequest): Conflict {
  return new Conflict(
    "already_held",
    `the run-once call of ${action} on ${resource} would wait for its own caller, operation ${operation.id}; ` +
      "make it after that function has returned, or acquire one lease and create both with `lease.once`",
  );
}

/** Only warns, because a write that the function does not await gets its turn afterwards. */
export async function warnIfBlockedByCaller(response: Response): Promise<void> {
  const attempts = enclosingAttempts();
  if (attempts.length === 0) return;

  const problem = await problemOf(response).catch(() => undefined);
  const blocker = attempts.find(
    ({ lease, operation }) =>
      problem?.operation === operation.id ||
      problem?.conflicts?.some((conflict) => conflict.lease === lease.id),
  );
  if (blocker)
    warnOnce(
      `the run-once function for ${blocker.operation.action} blocks its own gateway write`,
      "that write is already an operation, so send it outside the run-once function",
    );
}
