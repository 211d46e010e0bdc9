/** An approved write whose handler reads a header that its approver has not seen. */
import { Rejection } from "../common/rejection.js";
import { claimMembers } from "../database/verdict.js";
import type { Attempt } from "./attempt.js";
import { withReadHeaders } from "./identity.js";

/**
 * Notes that the handler has read an undeclared header. An error at the read could end the process from a callback, so
 * this throws only for an external effect, which no rollback undoes.
 */
export function noteHeaderRead(attempt: Attempt, name: string): void {
  if (!attempt.approval || attempt.addedHeaders?.includes(name)) return;
  const problem = `the handler reads the header \`${name}\`, which the approved command lacks`;

  // A rejection would declare that the provider has not been called.
  if (attempt.effect) {
    attempt.unapprovedRead = new TypeError(`${problem}; list it in \`commandHeaders\``);
    throw attempt.unapprovedRead;
  }

  const advice =
    "request approval for this `command`. If the route lists the header in `commandHeaders`, one approval is enough";
  attempt.unapprovedRead = new Rejection("approval_required", `${problem}; ${advice}`, {
    action: attempt.action,
    command: withReadHeaders(attempt).command,
    ...claimMembers(attempt),
  });
}

/** Runs a handler, whose own result or error must not hide such a read. */
export function checkingReads<Result>(attempt: Attempt, handler: () => Promise<Result>): Promise<Result> {
  return handler().finally(() => {
    if (attempt.unapprovedRead) throw attempt.unapprovedRead;
  });
}
