import type { Operation } from "../common/types.js";
import type { Lease } from "../lease.js";
import { noteWrite } from "../request/invocation.js";
import type { Rejection } from "../request/send.js";
import { quoteKey } from "../transport/wire.js";

/** One execution of a run-once function. */
export class Attempt {
  /** The idempotency key, which is the same after a restart. */
  readonly key: string;
  /** The operation, as it was at the start. */
  readonly operation: Operation;
  /** The lease under which the function runs. */
  readonly lease: Lease;
  /** Aborts when the lease is lost or the caller aborts. */
  readonly signal: AbortSignal;
  /** The writes that guards have rejected. @internal */
  readonly rejections: Rejection[] = [];
  readonly #statement?: string | null;

  /** @internal */
  constructor(operation: Operation, lease: Lease, statement?: string | null, signal?: AbortSignal) {
    this.key = operation.key;
    this.operation = operation;
    this.lease = lease;
    this.signal = signal ? AbortSignal.any([lease.signal, signal]) : lease.signal;
    this.#statement = statement;
  }

  /** Returns the grant, key, approval statement and `If-Match`. Throws `LeaseLost` after a loss. */
  headers(): Record<string, string> {
    noteWrite();
    return this.peekHeaders();
  }

  /** Like `headers`, but does not count as a write. @internal */
  peekHeaders(): Record<string, string> {
    const headers: Record<string, string> = {
      "Ringfence-Grant": this.lease.grant,
      "Idempotency-Key": quoteKey(this.key),
    };
    const version = this.operation.expected_version;
    if (version) headers["If-Match"] = version.endsWith('"') ? version : `"${version}"`;
    if (this.#statement) headers["Ringfence-Approval"] = this.#statement;
    return headers;
  }
}
