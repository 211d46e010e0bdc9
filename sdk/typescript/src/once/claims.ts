import {
  ApprovalDenied,
  Conflict,
  Gone,
  hasCode,
  NotFound,
  RingfenceError,
  Stale,
} from "../common/errors.js";
import { quoted } from "../common/text.js";
import { fingerprint } from "../common/fingerprint.js";
import type { Operation } from "../common/types.js";
import type { BeforeClaim } from "../job/step.js";
import type { Api } from "../transport/api.js";
import { findByKey } from "../transport/operations.js";
import { hasCaller } from "./callers.js";
import type { Intent } from "./intent.js";
import { successorKey } from "./keys.js";
import { hasFoundExistingObject } from "./rejections.js";
import { isImported, isImportedCall } from "./upgrade.js";

export interface Claim {
  operation: Operation;
  /** Whether this call may execute the operation. Otherwise it only shares its business key. */
  own: boolean;
}

/**
 * Finds the operation of one call.
 *
 * A slot's operations form a chain. Each key is derived from a predecessor that was canceled or has only found that its
 * object exists, so every process reaches the same operation, and at most one has an effect.
 */
export class Claims {
  /** Whether the slot's own operation is canceled, so that this call can only follow another. */
  canceled = false;
  /** The operation that holds the business key. A new claim would not show its denial. */
  #followed?: Claim;

  constructor(
    private readonly api: Api,
    private readonly intent: Intent,
    private key: string,
    private readonly beforeClaim?: BeforeClaim,
  ) {}

  /** Returns the operation in its current state. */
  async current(): Promise<Claim> {
    const followed = await this.#reread();
    if (followed) return followed;
    const operation = await this.#claim();
    return operation.outcome === "reused" ? this.#follow(operation) : { operation, own: true };
  }

  /** Continues with the operation that took the slot or the business key of a canceled one, or throws the reason to stop. */
  async afterCancellation(operation: Operation, mayAskAgain: boolean): Promise<void> {
    const { id, key, detail, business_key, resource, action } = operation;
    if (
      operation.cancel_reason === "replaced" ||
      (operation.cancel_reason === "approval_expired" && mayAskAgain)
    ) {
      // A command that replaced this one may have had no effect either. Otherwise the next claim conflicts.
      this.key = successorKey(key, id);
      return;
    }

    const { signal, slot } = this.intent;
    const message = `operation ${id} was canceled (${detail}); use a new slot to try again`;
    if ((await this.#checkNotDenied(operation)) === "expired")
      throw new Stale("approval_expired", message, { operation: id });
    const successor = await findByKey(this.api, successorKey(key, id), signal);
    if (successor) {
      const problem = `the slot "${slot}" has passed to operation ${successor.id}, which has another command`;
      throw new Conflict("fingerprint_conflict", `${problem}; use a new slot`, { operation: successor.id });
    }
    this.canceled = true;
    for await (const other of business_key
      ? this.api.operations({ business_key, resource }, { signal })
      : []) {
      if (other.resource === resource && other.action === action && !hasNoEffect(other))
        return void (await this.#follow(other));
    }
    throw new Conflict("canceled", message, { operation: id });
  }

  async #claim(): Promise<Operation> {
    for (;;) {
      try {
        return await this.#create(this.key);
      } catch (error) {
        if (!(error instanceof RingfenceError)) throw error;
        const id = error.code === "fingerprint_conflict" && error.operation;
        if (!id) throw error;
        const other = await this.#holderOfKey(id);
        if (other && isImported(other) && isImportedCall(other, this.intent.request)) return other;
        if (!other || isImported(other) || !(await this.#displace(other))) {
          const message = `the slot "${this.intent.slot}" was used for another call (operation ${id}); use a new slot`;
          const { problem, key } = error;
          throw new Conflict(error.code, message, { problem, key, operation: id, cause: error });
        }
        this.key = successorKey(this.key, id);
      }
    }
  }

  async #create(key: string): Promise<Operation> {
    const { request, signal } = this.intent;
    await this.beforeClaim?.(key);
    return this.api.createOperation(key, request, { signal });
  }

  /** Returns the operation that a claim conflicts with, unless it is past its retention. */
  #holderOfKey(id: string): Promise<Operation | undefined> {
    return this.api.getOperation(id, { signal: this.intent.signal }).catch((error) => {
      if (error instanceof Gone || error instanceof NotFound) return undefined;
      throw error;
    });
  }

  /** Cancels the slot's operation if another command left it queued. Returns whether a successor may be claimed. */
  async #displace(operation: Operation): Promise<boolean> {
    const [{ id }, { signal }] = [operation, this.intent];
    if (this.#hasSameCommand(operation)) return false;
    if (operation.state !== "queued")
      return operation.state === "canceled" || hasFoundExistingObject(operation);
    if (await hasCaller(this.api, operation, signal)) return false;
    try {
      return (await cancelAsReplaced(this.api, id, signal)).state === "canceled";
    } catch (error) {
      if (hasCode(error, "invalid_transition")) return false;
      throw error;
    }
  }

  async #follow(operation: Operation): Promise<Claim> {
    const { request, signal } = this.intent;
    const own =
      this.#hasSameCommand(operation) &&
      unquote(operation.expected_version) === unquote(request.expected_version) &&
      (await findByKey(this.api, operation.key, signal))?.id === operation.id;
    return (this.#followed = { operation, own });
  }

  async #reread(): Promise<Claim | undefined> {
    if (!this.#followed) return undefined;
    const { signal } = this.intent;
    const { own, operation: last } = this.#followed;
    // A claim also requests a new approval if the last one is no longer valid.
    const operation = own ? await this.#create(last.key) : await this.api.getOperation(last.id, { signal });
    if (!hasNoEffect(operation)) return { operation, own };
    await this.#checkNotDenied(operation);
    return (this.#followed = undefined);
  }

  /** Returns the state of the operation's approval, if it has one. */
  async #checkNotDenied({ id, approval }: Operation): Promise<string | undefined> {
    if (!approval) return undefined;
    const { state, reason } = await this.api.getApproval(approval, { signal: this.intent.signal });
    if (state !== "denied") return state;
    const message = `operation ${id} was denied: ${quoted(reason ?? "")}`;
    throw new ApprovalDenied("approval_denied", message, { operation: id });
  }

  #hasSameCommand(operation: Operation): boolean {
    const { resource, action, command } = this.intent.request;
    return operation.fingerprint === fingerprint({ tenant: operation.tenant!, resource, action, command });
  }
}

/** Cancels a queued operation, so that its slot continues under another key. */
export function cancelAsReplaced(api: Api, id: string, signal?: AbortSignal): Promise<Operation> {
  return api.request("POST", `/v1/operations/${id}/cancel`, { body: { replaced: true }, signal });
}

function hasNoEffect({ state }: Operation): boolean {
  return state === "failed" || state === "canceled";
}

function unquote(version?: string | null): string | undefined {
  return version?.replace(/^"(.*)"$/, "$1");
}
