/** The handler's view of a claimed external effect. */
import { deriveKey } from "../../common/hash.js";
import type { GrantClaims } from "../cluster/verifier.js";
import type { Attempt } from "./attempt.js";

/** The permission to perform an external effect once. It was committed before the handler was called. */
export class Claim {
  /** The idempotency key to send to the provider. Every attempt at the operation has the same one. */
  readonly stableKey: string;
  /** The verified claims of the caller's grant. */
  readonly grant: GrantClaims;
  /** The ID of the resource. Other guarded writes to it are rejected until the outcome is known. */
  readonly resource: string;
  /** The provider's ID for the effect. Set it to have it recorded with the outcome and in the receipt. */
  reference: string | undefined;

  /** @internal */
  constructor(
    attempt: Attempt,
    /** Whether an earlier attempt was claimed and has no recorded outcome. */
    readonly inDoubt: boolean,
    /** Aborts halfway to the deadline, so that a later look-up finds a slow call. Pass it to the provider. */
    readonly signal: AbortSignal,
  ) {
    this.grant = attempt.grant;
    this.resource = attempt.resource;
    this.stableKey = stableKey(attempt.grant, attempt.key);
  }
}

/** Equals the Rust guard's key. */
export function stableKey({ iss, tenant, principal }: GrantClaims, key: string): string {
  return deriveKey("stable-key", [iss, tenant, principal, key]);
}
