/** Rejected requests, as RFC 9457 problem details. */
import { CODES, type RejectionCode } from "./codes.js";

const DEFAULT_MEMBERS: Partial<Record<RejectionCode, object>> = {
  busy: { applied: "no", retry_after_ms: 1000 },
  outcome_uncertain: { applied: "unknown", retry_after_ms: 1000 },
};

/** A rejected request. Thrown by a handler, it rolls the write back and leaves the idempotency key unused. */
export class Rejection extends Error {
  /** The name of the class. */
  override name = "Rejection";
  /** The HTTP status of the code. */
  readonly status: number;
  /** The error code. */
  readonly code: RejectionCode;
  /** Further members of the response body. */
  readonly members: Record<string, unknown>;
  /** @internal Further headers of the response. */
  headers: [string, string][] = [];

  /** The caller sees `detail` and `members`, such as `{ field: "artifact" }`. */
  constructor(code: RejectionCode, detail: string, members: Record<string, unknown> = {}) {
    super(detail);
    if (!Object.hasOwn(CODES, code)) {
      throw new TypeError(`unknown error code "${code}"; use "invariant_violated" for your own rules`);
    }
    this.code = code;
    this.members = members;
    this.status = CODES[code][0];
  }

  /** Returns the response body. */
  toJSON(): Record<string, unknown> {
    const [status, category, resolver, title] = CODES[this.code];
    return {
      type: `/problems/${this.code}`,
      title,
      status,
      detail: this.message,
      error: this.code,
      category,
      retryable: resolver === "wait",
      resolver,
      ...DEFAULT_MEMBERS[this.code],
      ...this.members,
    };
  }
}

/** A rejection that is stored under the idempotency key and replayed to retries. The write is rolled back. */
export class FinalRejection extends Rejection {
  /** The name of the class. */
  override name = "FinalRejection";
}
