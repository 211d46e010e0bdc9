/** The errors for a write that a job must not make. */
import { randomUUID } from "node:crypto";
import { Forbidden, fromProblem, StepError } from "../common/errors.js";
import type { Problem } from "../common/types.js";
import { flagUnsent, problemOf } from "../request/evidence.js";
import { isWrite, labelOf, type Prepared } from "../request/prepare.js";
import type { Adapter } from "../request/send.js";

const BOTH_WAYS =
  'Either make it the one write of a named step, as in `await lease.step("notify-ann", "ann", notify)`, ' +
  "or call `await lease.resume()` first and plan from the history that it returns. " +
  "If a callback inside a step has lost the async context, wrap it there with `AsyncResource.bind`";

export function unnamedWrite(what: string): StepError {
  return new StepError("invalid_step", `a job records every write, so ${what} was not sent. ${BOTH_WAYS}`);
}

export function unrecordedWrite(): StepError {
  return new StepError(
    "invalid_step",
    "the job's history would miss a write that uses `lease.headers()`; " +
      `send it with guardFetch or gatewayFetch. ${BOTH_WAYS}`,
  );
}

/**
 * Throws `refusal` unless the request is a read.
 *
 * Only the gateway knows whether a POST is a read, so it gets the request under a key that permits no write.
 */
export async function sendIfRead(adapter: Adapter, request: Prepared, refusal: StepError): Promise<Response> {
  if (!adapter.isGateway) throw refusal;
  request.init.headers.set("Idempotency-Key", `unnamed.${randomUUID()}`);
  return checkNotRefused(request, await adapter.send(request), refusal);
}

/** Turns a gateway's response into an exception if the job's history has rejected the write. */
export async function checkNotRefused(
  request: Prepared,
  response: Response,
  refusal?: StepError,
): Promise<Response> {
  if (!response.headers.has("Ringfence-Error")) return response;
  const problem = await problemOf(response);
  if (problem.field === "step" || problem.field === "write_set") {
    const error = fromProblem(problem as Problem);
    throw flagUnsent(error instanceof StepError ? (refusal ?? error) : error);
  }

  // A preset's format has no `field`, so the cause could also be a policy.
  if (problem.error !== "forbidden" || problem.category || !isWrite(request.url, request.init))
    return response;
  const cause = new Forbidden(
    "forbidden",
    `the gateway rejected ${labelOf(request)}: ${await response.text()}`,
  );
  throw flagUnsent(refusal ? new StepError(refusal.code, refusal.message, { cause }) : cause);
}
