/** Calls the function of `retryOnConflict` until its write meets no conflict. */
import {
  AlreadyWritten,
  ApprovalDenied,
  ApprovalPending,
  isError,
  LeaseLost,
  OutcomeUnknown,
  WriteRejected,
} from "../common/errors.js";
import { observers } from "../job/observer.js";
import { runningStep } from "../job/step.js";
import type { Lease } from "../lease.js";
import { withChanges } from "../request/changes.js";
import { problemOf } from "../request/evidence.js";
import { enclosingAttempts } from "../request/invocation.js";
import { keyOf, labelOf } from "../request/prepare.js";
import { MAX_GRANT_PAUSE_MS } from "../request/send.js";
import { refuseInTry, tries } from "../request/tries.js";
import { backOff } from "./resend.js";
import { type Conflict, mistake, Try } from "./try.js";

const MAX_TRIES = 32;
/** Another try cannot resolve these, whatever has happened to the last write. */
const FINAL_ERRORS = [AlreadyWritten, ApprovalPending, ApprovalDenied, OutcomeUnknown, LeaseLost];
const FINAL_REASONS = {
  unread:
    "the function of `retryOnConflict` has read nothing from that database, so another try would get the same; " +
    "read inside the function, with the `fetch` that it is given",
  draft:
    "the write may be built on the result of an earlier step, which another try would not refresh; pass " +
    "`rerunnable: true` to that step, let it read each changed resource at its own URL, and retry the job. Or read " +
    "inside the function instead, and pass `usesDrafts: false` to this step",
  gateway:
    "another try of `retryOnConflict` would get the same; read the object inside the function. If an earlier step has " +
    "read it, pass `rerunnable: true` to that step, or `usesDrafts: false` to this one if it does not use that result",
};

export async function retryOnConflict<T>(
  lease: Lease,
  work: (current: Try) => T | PromiseLike<T>,
): Promise<T> {
  const step = runningStep(lease.run);
  checkCaller(step !== undefined);
  lease.checkHeld();

  let sharedKey: string | undefined;
  for (let count = 1; ; count++) {
    const current = new Try(lease, step, sharedKey);
    const [outcome] = await Promise.allSettled([tries.run(current, async () => work(current))]);
    await current.end();

    const { conflict } = current;
    const cause: unknown = outcome.status === "rejected" ? outcome.reason : undefined;
    // The function may have caught this, or not have awaited its write.
    if (current.unknown && !isFinal(cause)) throw current.unknown;
    if (!conflict || isFinal(cause)) {
      if (outcome.status === "rejected") throw outcome.reason;
      return outcome.value;
    }

    // An equal write of another call is not a retry of this one.
    lease.run.keys.close(keyOf(conflict.request));
    if (conflict.final || count === MAX_TRIES) throw await rejection(conflict, cause);
    step?.dropRejection(conflict.request);
    sharedKey = current.sharedKey;
    await backOff(lease, count, await grantPauseMs(conflict.response));
  }
}

/** Returns how long a guard behind a gateway will still reject grants, as it does after a restart of its database. */
async function grantPauseMs(response: Response): Promise<number> {
  const { field, retry_after_ms } = (await problemOf(response).catch(() => undefined)) ?? {};
  return field === "grant" ? Math.min(retry_after_ms ?? 0, MAX_GRANT_PAUSE_MS) : 0;
}

function checkCaller(isInStep: boolean): void {
  refuseInTry("another call of it");
  const refuse = (where: string) => mistake(isInStep, `\`retryOnConflict\` cannot run inside ${where}`);
  if (enclosingAttempts().length > 0)
    throw refuse("a run-once function, whose write has one key and one approval; use a job's step instead");
  if (observers.getStore()?.onWrite)
    throw refuse(
      "an agent's writing tool, whose arguments come from the model's reads; write with `guardFetch` or " +
        "`gatewayFetch`, and let the model resolve a conflict",
    );
}

function isFinal(error: unknown): boolean {
  const isCanceled = isError(error) && ["AbortError", "TimeoutError"].includes(error.name);
  return isCanceled || FINAL_ERRORS.some((type) => error instanceof type);
}

async function rejection({ request, response, final }: Conflict, cause: unknown): Promise<WriteRejected> {
  const error = new WriteRejected("", response, { cause });
  const what = `${labelOf(request)} got ${response.status} ${(await problemOf(response)).error ?? response.statusText}`;
  error.message = final
    ? `${what}, and ${FINAL_REASONS[final]}`
    : `${what} in the last of ${MAX_TRIES} tries; call \`retryOnConflict\` again later, or shorten its function`;
  return withChanges(error, response);
}
