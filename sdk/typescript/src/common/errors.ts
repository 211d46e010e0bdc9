import { inspect } from "node:util";
import { tolerateStderrErrors } from "./log.js";
import type { Problem } from "./types.js";

export interface ErrorDetails {
  cause?: unknown;
  problem?: Problem;
  inDoubt?: boolean;
  key?: string;
  operation?: string;
}

/** The base of the client's errors. */
export class RingfenceError extends Error {
  /** The error code, such as `write_set_conflict`. Match on it, not on the message. */
  readonly code: string;
  /** The cluster's response, if there was one. */
  declare readonly problem?: Problem;
  /** Whether the request, or an earlier send of it, may have taken effect. */
  readonly inDoubt: boolean = false;
  /** The idempotency key under which a retry is safe. */
  declare readonly key?: string;
  /** The ID of the operation concerned. */
  declare readonly operation?: string;

  constructor(code: string, message: string, { cause, ...details }: ErrorDetails = {}) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = new.target.name;
    this.code = code;
    Object.assign(this, details);
  }
}

/** A rejection. Its subclass is the error's category. */
export class ApiError extends RingfenceError {
  /** The HTTP status, if there was a response. */
  get status(): number | undefined {
    return this.problem?.status;
  }
}
/** The request is malformed. Correct it before a retry. */
export class InvalidRequest extends ApiError {}
/** The credential is missing, invalid, expired or revoked. */
export class Unauthorized extends ApiError {}
/** The credential, the lease or a policy does not allow the request. */
export class Forbidden extends ApiError {}
/** The object does not exist in the caller's tenant. */
export class NotFound extends ApiError {}
/** The request conflicts with another holder, command or state. */
export class Conflict extends ApiError {}
/** The request is based on an outdated version, fence or approval. Reread before a retry. */
export class Stale extends ApiError {}
/** The lease has ended, or the revision or result is no longer available. */
export class Gone extends ApiError {}
/** The same request can succeed later. */
export class Busy extends ApiError {}
/** No approver has decided yet. */
export class ApprovalPending extends Busy {
  /** The ID of the pending request, for `TakenLease.pause`. Empty if the wait has another cause. */
  readonly approvals: readonly string[];

  constructor(
    code: string,
    message: string,
    { approvals = [], ...details }: ErrorDetails & { approvals?: readonly string[] } = {},
  ) {
    super(code, message, details);
    this.approvals = approvals;
  }
}
/** An approver denied the operation. */
export class ApprovalDenied extends Conflict {}
/** The job cannot be taken, and a retry does not change that. The HTTP API calls a job an assignment. */
export class AssignmentError extends ApiError {}
/** A worker has finished the job. Treat the delivery as a duplicate. */
export class AssignmentFinished extends AssignmentError {}
/** The job has ended unfinished. Unless this is an `AssignmentCanceled`, the orchestrator can assign it again. */
export class AssignmentExpired extends AssignmentError {}
/** The job was canceled or revoked. Do not assign it again automatically. */
export class AssignmentCanceled extends AssignmentExpired {}
/** A worker has paused the job, or it has stopped at its `maxAttempts`. `continueJob` continues it. */
export class AssignmentPaused extends AssignmentError {}
/** The job ID is malformed, unknown in this cluster and tenant, or meant for other workers. */
export class ForeignAssignment extends AssignmentError {}
/** A job has broken a rule, as with a write outside a step or a repeated name. Correct the job's code. */
export class StepError extends ApiError {}
/** A restore of a service's database has lost a write of the job. Check the data, then assign the job with `redo`. */
export class WriteLost extends ApiError {}

/** The URL of a write that has taken effect, and those headers of its response that are still available. */
interface Written {
  url: string;
  headers: Headers;
}

/**
 * An earlier request of this step or of this `retryOnConflict` took effect, and this one did not. Catch it inside the
 * step, and return a result.
 */
export class AlreadyWritten extends RingfenceError {
  /** The response to the earlier request, if the target still has it. */
  readonly response?: Response;
  /** The resources that the earlier request has created in protected tables, such as `["note/7"]`, even without its response. */
  readonly created: readonly string[];
  readonly #written?: Written;

  constructor(step: string, response?: Response, details?: { key?: string });
  /** @internal */
  constructor(step: string, response: Response | undefined, details: { key?: string; written: Written });
  constructor(step: string, response?: Response, { key, written }: { key?: string; written?: Written } = {}) {
    const remedy = response
      ? "continue with its `response`"
      : "continue without its response (a route without a guard stores none. A guard with `agent` returns it only if " +
        "the lookup authenticates as the same account, and a lookup skips the route's own middleware). The error's " +
        "`created` lists any resources that it has created";
    super(
      "already_written",
      `an earlier request of the step "${step}" has taken effect; catch this error inside the step, and ${remedy}`,
      { key },
    );
    this.response = response;
    this.created = createdIn(written?.headers ?? response?.headers);
    this.#written = written;
  }

  /** Missing for a write that is not an HTTP request. @internal */
  get written(): Written | undefined {
    return this.#written && URL.canParse(this.#written.url) ? this.#written : undefined;
  }
}

function createdIn(headers: Headers | undefined): string[] {
  try {
    const names: unknown = JSON.parse(headers?.get("Ringfence-Created") ?? "[]");
    // A final `*` ends a list that lacks some.
    return Array.isArray(names) ? names.map(String).filter((name) => name !== "*") : [];
  } catch {
    return [];
  }
}

/**
 * A step's function returned although its write had no effect. The step is not finished, and can be called again. Once a
 * later step has written, a retry of the job throws this again and sends nothing, unless the write was stale, was
 * throttled or needed approval.
 *
 * `retryOnConflict` also throws it, for a conflict that its tries cannot resolve.
 */
export class WriteRejected extends RingfenceError {
  /** The HTTP status, if there was a response. */
  readonly status?: number;
  /** The rejection, if there was a response. */
  readonly response?: Response;

  constructor(step: string, response?: Response, details?: { cause?: unknown }) {
    const problem = response ? `got the status ${response.status}` : "had no effect";
    super(
      "write_rejected",
      `the write of the step "${step}" ${problem}; call the step again, or catch this error outside it`,
      details,
    );
    this.status = response?.status;
    this.response = response;
  }
}

/** No node served the request, and it had no effect. */
export class Unavailable extends RingfenceError {}

/** A write may have happened. Retry only with its `key`. */
export class OutcomeUnknown extends RingfenceError {
  constructor(message: string, details: ErrorDetails = {}) {
    super("outcome_unknown", message, { ...details, inDoubt: true });
  }
}

/** The advice of `LeaseLost` for the worker of a job. */
export const STOP_ATTEMPT =
  "stop this attempt, because the job may have been canceled or taken by another worker";

/** The lease must no longer be used. */
export class LeaseLost extends RingfenceError {
  /** The lease's ID. */
  readonly lease: string;
  /** The cause, such as `revoked` or `deadline_passed`. */
  readonly reason: string;

  constructor(lease: string, reason: string, advice = "stop writing, acquire a new lease and reread") {
    super("lease_ended", `lease ${lease} is no longer held (${reason}); ${advice}`);
    this.lease = lease;
    this.reason = reason;
  }
}

/** A freeze stops the lease, which is still held. `Lease.waitWhileFrozen` waits for its end. */
export class Frozen extends Busy {
  /** The lease's ID. */
  readonly lease: string;
  /** The reason that was given for the freeze. */
  readonly reason: string;

  constructor(lease: string, reason: string) {
    const advice = "call `waitWhileFrozen()` to continue after `ringfence unfreeze`";
    super("frozen", `agents are frozen (${reason}), so the work under ${lease} must stop; ${advice}`);
    this.lease = lease;
    this.reason = reason;
  }
}

/** A setting is missing or invalid. */
export class ConfigurationError extends RingfenceError {
  constructor(message: string, details?: ErrorDetails) {
    super("configuration", message, details);
  }
}

/** Thrown by a run-once function to declare that it had no effect, and to end its slot with this failure. */
export class Failed extends RingfenceError {
  constructor(message: string, details?: ErrorDetails) {
    super("failed", message, details);
  }
}

/** Thrown by a run-once function to declare that it had no effect. Its slot and approval can be used again. */
export class NoEffect extends RingfenceError {
  constructor(message = "the function had no effect; call it again", details?: { cause?: unknown }) {
    super("no_effect", message, details);
  }
}

const BY_CODE: Record<string, typeof ApiError> = {
  approval_pending: ApprovalPending,
  approval_denied: ApprovalDenied,
  assignment_finished: AssignmentFinished,
  assignment_expired: AssignmentExpired,
  foreign_assignment: ForeignAssignment,
};
const BY_CATEGORY: Record<string, typeof RingfenceError> = {
  invalid: InvalidRequest,
  unauthorized: Unauthorized,
  forbidden: Forbidden,
  not_found: NotFound,
  conflict: Conflict,
  stale: Stale,
  gone: Gone,
  busy: Busy,
  unavailable: Unavailable,
};

export function fromProblem(problem: Problem, context: ErrorDetails = {}): RingfenceError {
  const field = problem.field ? ` (${problem.field})` : "";
  const message = `${problem.error}${field}: ${problem.detail}`;
  const details = { ...context, problem, operation: problem.operation ?? undefined };
  if (problem.error === "outcome_unknown" || (context.inDoubt && problem.status >= 500))
    return new OutcomeUnknown(message, details);
  return new (classOf(problem))(problem.error, message, details);
}

function classOf({ error, category, field, state }: Problem): typeof RingfenceError {
  if (error === "assignment_expired" && state === "canceled") return AssignmentCanceled;
  if (error === "assignment_expired" && field === "paused") return AssignmentPaused;
  if (field === "redo" && error === "invalid_transition") return WriteLost;
  if (field === "step" && error !== "limit_exceeded") return StepError;
  return BY_CODE[error] ?? BY_CATEGORY[category] ?? ApiError;
}

/** Unlike `instanceof`, also recognizes Node's own errors under Jest, where they come from another realm. */
export function isError(error: unknown): error is Error {
  return error instanceof Error || Error.isError(error);
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return isError(error) && "code" in error && codes.includes(String(error.code));
}

export function messageOf(error: unknown): string {
  if (!isError(error)) return typeof error === "string" ? error : inspect(error, { depth: 0 });
  if (error.name !== "AggregateError") return error.message;
  return (error as AggregateError).errors.map(messageOf).join(", ");
}

/** Reports a cleanup failure, which must not replace the caller's result. */
export function warn(message: string, error: unknown): void {
  tolerateStderrErrors();
  process.emitWarning(message, { type: "RingfenceWarning", detail: messageOf(error) });
}

const warned = new Set<string>();

/** Like {@link warn}, unless this process has already emitted the message. */
export function warnOnce(message: string, detail: unknown): void {
  if (!warned.has(message)) warn(message, detail);
  warned.add(message);
}
