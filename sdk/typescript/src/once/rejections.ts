/**
 * A run-once function of a job that returns although a guard has rejected its write.
 *
 * The function may have overlooked the rejection, so the call fails, and the function can run again. But a creation that
 * has found its object would be rejected again, and would only repeat the function's other effects. Its operation
 * therefore fails with that status, and keeps the result for a call that accepts it.
 */
import { WriteRejected } from "../common/errors.js";
import type { Operation } from "../common/types.js";
import { withChanges } from "../request/changes.js";
import type { Rejection } from "../request/send.js";

export const EXISTS = 412;

export function showsExistingObject({ request, response }: Rejection): boolean {
  return response.status === EXISTS && request.init.headers.get("If-None-Match") === "*";
}

export function hasFoundExistingObject({ state, result }: Operation): boolean {
  return state === "failed" && result?.status === EXISTS;
}

export function heldError(slot: string, response: Response, cause?: unknown): WriteRejected {
  const error = new WriteRejected(slot, response, { cause });
  error.message =
    `the write of the run-once call "${slot}" had no effect, because its guard needs an approval that the call cannot ` +
    "request, such as for the rows that it changes; make that write in a job's step";
  return error;
}

export function rejectionError(
  slot: string,
  response: Response,
  mayRunAgain: boolean,
): Promise<WriteRejected> {
  const [error, { status }] = [new WriteRejected(slot, response), response];
  const retry = mayRunAgain ? "call it again" : "call it with another input, because it does not run again";
  error.message =
    `the write of the run-once call "${slot}" was rejected with the status ${status}, but its function returned; ` +
    `if the function accepts that status, pass \`accept: [${status}]\` to \`once\`. ` +
    `Otherwise ${retry}, or catch WriteRejected if the job can do without it`;
  return withChanges(error, response);
}
