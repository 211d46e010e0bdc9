import { ConfigurationError, InvalidRequest } from "../errors.js";
import type { LeaseOptions } from "../lease/holder.js";
import { rejectUnknown } from "../options.js";
import { checkDuration } from "../time.js";
import type { Approval } from "../types.js";
import type { Attempt } from "./attempt.js";
import { type Context, Execution } from "./execution.js";
import { IntentStore } from "./store.js";

/** A constant, or a function of the input. */
type Derived<Input, Value> = Value | ((input: Input) => Value);

export interface OnceOptions<Input> extends Pick<LeaseOptions, "ttlMs" | "maxHoldMs" | "stallMs"> {
  /** The resource to lease. */
  resource: Derived<Input, string>;
  action: string;
  /** Names one intended effect of this action. It must be the same after a restart. */
  slot: Derived<Input, string>;
  /** Directory for keys and results. It must survive restarts. */
  store: string | IntentStore;
  /** The command that approvers see and the target fingerprints. Default: the input. */
  command?: (input: Input) => unknown;
  /** The version that the write is based on. */
  expectedVersion?: Derived<Input, string | undefined>;
  /** Deduplicates across agents that do not share a store. */
  businessKey?: Derived<Input, string | undefined>;
  /** Whether the target deduplicates by the attempt's key, so an unknown outcome can be retried. */
  idempotent?: boolean;
  /** Time to wait for the lease, or for another executor. Default: 60 s. */
  waitMs?: number;
  /** Time to wait for a decision. Default: until the approval expires. */
  approvalWaitMs?: number;
  /** Receives a pending approval, for example to notify an approver. */
  onApproval?: (approval: Approval) => unknown;
}

export type OnceWork<Input, Result> = (input: Input, attempt: Attempt) => Result | PromiseLike<Result>;
export type OnceFunction<Input, Result> = (
  input: Input,
  options?: { signal?: AbortSignal },
) => Promise<Result>;

export function once<Input, Result>(
  context: Context,
  options: OnceOptions<Input>,
  work: OnceWork<Input, Result>,
): OnceFunction<Input, Result> {
  const { resource, action, slot, store, command, expectedVersion, businessKey, ...behaviour } = options;
  const { idempotent = false, waitMs = 60_000, approvalWaitMs, onApproval, ...limits } = behaviour;
  const { ttlMs, maxHoldMs, stallMs, ...rest } = limits;
  rejectUnknown(rest);
  checkDuration("waitMs", waitMs);
  if (!resource || !action || !slot || !store || typeof work !== "function") {
    throw new ConfigurationError("once() needs `resource`, `action`, `slot`, `store` and a function");
  }
  const intents = typeof store === "string" ? new IntentStore(store) : store;

  return async (input, { signal } = {}) => {
    const derive = <Value extends string | undefined>(value: Derived<Input, Value>) =>
      typeof value === "function" ? value(input) : value;
    const name = derive(slot);
    if (typeof name !== "string" || !name)
      throw new InvalidRequest("invalid_field", `the slot of ${action} must be a non-empty string`);
    const execution = new Execution(context, {
      request: {
        resource: derive(resource),
        action,
        command: (command ? command(input) : input) ?? null,
        expected_version: derive(expectedVersion),
        business_key: derive(businessKey),
      },
      store: intents,
      slot: `${action} ${name}`,
      lease: { ttlMs, maxHoldMs, stallMs },
      idempotent,
      waitMs,
      approvalWaitMs,
      onApproval,
      signal,
      work: (attempt) => work(input, attempt),
    });
    return (await execution.result()) as Result;
  };
}
