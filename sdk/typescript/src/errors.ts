import type { Problem } from "./types.js";

export interface ErrorDetails extends ErrorOptions {
  problem?: Problem;
  inDoubt?: boolean;
  key?: string;
  operation?: string;
}

/** The base of the client's errors. */
export class RingfenceError extends Error {
  /** The cluster's response, if there was one. */
  declare readonly problem?: Problem;
  /** Whether the request, or an earlier attempt of it, may have taken effect. */
  readonly inDoubt: boolean = false;
  /** The idempotency key under which a retry is safe. */
  declare readonly key?: string;
  /** The ID of the operation concerned. */
  declare readonly operation?: string;

  constructor(
    readonly code: string,
    message: string,
    { cause, ...details }: ErrorDetails = {},
  ) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = new.target.name;
    Object.assign(this, details);
  }
}

/** A rejection. Its subclass is the error's category. */
export class ApiError extends RingfenceError {
  get status(): number | undefined {
    return this.problem?.status;
  }
}
export class InvalidRequest extends ApiError {}
export class Unauthorized extends ApiError {}
export class Forbidden extends ApiError {}
export class NotFound extends ApiError {}
export class Conflict extends ApiError {}
export class Stale extends ApiError {}
export class Gone extends ApiError {}
export class Busy extends ApiError {}
export class ApprovalPending extends Busy {}
export class ApprovalDenied extends Conflict {}

/** No node served the request, and it had no effect. */
export class Unavailable extends RingfenceError {}

/** A write may have happened. Retry only with its `key`. */
export class OutcomeUnknown extends RingfenceError {
  constructor(message: string, details: ErrorDetails = {}) {
    super("outcome_unknown", message, { ...details, inDoubt: true });
  }
}

/** The lease must no longer be used. */
export class LeaseLost extends RingfenceError {
  constructor(
    readonly lease: string,
    readonly reason: string,
  ) {
    super(
      "lease_ended",
      `lease ${lease} is no longer held (${reason}); stop writing, acquire a new lease and reread`,
    );
  }
}

/** A setting is missing or invalid. */
export class ConfigurationError extends RingfenceError {
  constructor(message: string, details?: ErrorDetails) {
    super("configuration", message, details);
  }
}

/** Thrown by a run-once function to declare that it had no effect. */
export class Failed extends RingfenceError {
  constructor(message: string, details?: ErrorDetails) {
    super("failed", message, details);
  }
}

/** At least one job failed. Both records are keyed by job name. */
export class JobsFailed extends RingfenceError {
  constructor(
    readonly errors: Record<string, unknown>,
    readonly results: Record<string, unknown>,
  ) {
    super("jobs_failed", `jobs failed: ${Object.keys(errors).join(", ")}; see \`errors\` for the causes`);
  }
}

const BY_CODE: Record<string, typeof ApiError> = {
  approval_pending: ApprovalPending,
  approval_denied: ApprovalDenied,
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
  const type = BY_CODE[problem.error] ?? BY_CATEGORY[problem.category] ?? ApiError;
  return new type(problem.error, message, details);
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return error instanceof Error && "code" in error && codes.includes(String(error.code));
}

export function messageOf(error: unknown): string {
  if (error instanceof AggregateError) return error.errors.map(messageOf).join(", ");
  return error instanceof Error ? error.message : String(error);
}

/** Reports a cleanup failure, which must not replace the caller's result. */
export function warn(message: string, error: unknown): void {
  process.emitWarning(message, { type: "RingfenceWarning", detail: messageOf(error) });
}
