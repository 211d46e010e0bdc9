import { types } from "node:util";
import { ConfigurationError, InvalidRequest, NoEffect } from "../common/errors.js";
import { rejectUnknown } from "../common/options.js";
import { checkDuration } from "../common/time.js";
import type { Approval } from "../common/types.js";
import { encodeCommand, hasCommand } from "../common/values.js";
import type { LeaseOptions } from "../lease/holder.js";
import type { Attempt } from "./attempt.js";
import { Execution } from "./execution.js";
import { usesInstance } from "./instance.js";
import type { Context } from "./intent.js";

/** A field of a Python template, such as `{alert}` or `{order.id}`. */
const PLACEHOLDER = /\{[a-z_]\w*(\.\w+|\[\w+\])*(![rsa])?\}/i;

/** A constant, or a function of the input. */
type Derived<Input, Value> = Value | ((input: Input) => Value);

/** The options of a run-once function. */
export interface OnceOptions<Input> extends Pick<LeaseOptions, "ttlMs" | "maxHoldMs" | "stallMs"> {
  /** The resource to lease. */
  resource: Derived<Input, string>;
  /** The action on the resource, which policies and grants refer to. */
  action: string;
  /**
   * Names one intended effect of this action, such as a ticket or an order. It must be the same after a restart.
   * All agents of a principal share it, in every language.
   */
  slot: Derived<Input, string>;
  /**
   * Returns the values that determine the effect. Approvers see them, and for an approved write they must equal the
   * target's command. A function that uses `this` needs it, with the fields that change the effect. Default: the input.
   */
  command?: (input: Input) => unknown;
  /** The version that the write is based on. Default: none. */
  expectedVersion?: Derived<Input, string | undefined>;
  /** Deduplicates across agents that have different principals or slots. Default: none. */
  businessKey?: Derived<Input, string | undefined>;
  /** Whether the target deduplicates by the attempt's key, so an unknown outcome can be retried. Default: false. */
  idempotent?: boolean;
  /**
   * Returns true for an error that proves that the function had no effect. The call throws that error unchanged, and
   * the slot can be called again. `NoEffect` always counts. Any other error makes the outcome unknown, even that of
   * LangGraph's `interrupt()`.
   */
  noEffect?: (error: unknown) => boolean | PromiseLike<boolean>;
  /**
   * In a job, the statuses of a rejected write after which the function may return as usual, such as 412 for an object
   * that already exists. After any other, the call throws `WriteRejected`. Default: none.
   */
  accept?: readonly number[];
  /**
   * Converts the recorded result to the function's return type, on the first call and on a replay. Use it for a class,
   * or for results that a person or another language records as plain JSON. Default: no conversion.
   */
  parse?: (stored: unknown) => unknown;
  /** Time to wait for the lease, or for another executor. Default: 60 s. */
  waitMs?: number;
  /** Time to wait for a decision. Default: until the approval expires. */
  approvalWaitMs?: number;
  /** Receives a pending approval, for example to notify an approver. */
  onApproval?: (approval: Approval) => unknown;
}

/** The function that has the effect. Its result is recorded, so it must not contain secrets. */
export type OnceWork<Input, Result> = (input: Input, attempt: Attempt) => Result | PromiseLike<Result>;
/** A run-once function. If `signal` aborts before the work begins, the slot can be called again. */
export type OnceFunction<Input, Result> = (
  input: Input,
  options?: { signal?: AbortSignal },
) => Promise<Result>;

export function once<Input, Result>(
  context: Context,
  options: OnceOptions<Input>,
  work: OnceWork<Input, Result>,
): OnceFunction<Input, Result> {
  const { resource, action, slot, command, expectedVersion, businessKey, ...behaviour } = options;
  const { idempotent = false, accept = [], waitMs = 60_000, approvalWaitMs, ...callbacks } = behaviour;
  const { onApproval, noEffect, parse, ttlMs, maxHoldMs, stallMs, ...rest } = callbacks;
  rejectUnknown(rest);
  checkOptions(options, work);

  return async (input, { signal } = {}) => {
    const derive = <Value extends string | undefined>(option: string, value: Derived<Input, Value>) =>
      typeof value === "function" ? notPromised(option, action, value(input)) : value;
    const name = derive("slot", slot);
    // An unpaired surrogate would be hashed like any other.
    if (typeof name !== "string" || !name || /\p{Surrogate}/u.test(name))
      throw new InvalidRequest("invalid_field", `the slot of ${action} must be a non-empty Unicode string`);
    const encoded = commandOf({ action, command }, input);
    const result = Execution.run(context, {
      request: {
        resource: derive("resource", resource),
        action,
        command: encoded,
        expected_version: derive("expectedVersion", expectedVersion),
        business_key: derive("businessKey", businessKey),
      },
      slot: name,
      lease: { ttlMs, maxHoldMs, stallMs },
      idempotent,
      accept,
      waitMs,
      approvalWaitMs,
      onApproval,
      noEffect,
      parse,
      signal,
      work(attempt) {
        // The caller can change the object while this call waits, for example for an approval.
        if (!command && !hasCommand(input, encoded))
          throw new NoEffect(`the input of ${action} changed during the call; pass each call its own copy`);
        return work(input, attempt);
      },
    });
    return result as Promise<Result>;
  };
}

/** These options identify a call at the moment when it is made, before its caller can change the input. */
function notPromised<Value>(option: string, action: string, value: Value): Value {
  if (!types.isPromise(value)) return value;
  // Its own failure would otherwise end the process.
  value.catch(() => undefined);
  const message = `the \`${option}\` of ${action} returned a promise; await its value before the call, and pass it in the input`;
  throw new InvalidRequest("invalid_field", message);
}

function commandOf<Input>(
  { action, command }: Pick<OnceOptions<Input>, "action" | "command">,
  input: Input,
): unknown {
  const chosen = command ? notPromised("command", action, command(input)) : input;
  // All inputs would have the same command.
  if (chosen === undefined && input !== undefined) {
    const message = `the \`command\` of ${action} returned nothing; return the values that determine the effect, or null`;
    throw new InvalidRequest("invalid_field", message);
  }
  return encodeCommand(chosen, command ? "command" : "input");
}

function checkOptions<Input>(options: OnceOptions<Input>, work: unknown): void {
  const { resource, action, slot, command, noEffect, parse, onApproval } = options;
  if (!resource || !action || !slot || typeof work !== "function")
    throw new ConfigurationError("once() needs `resource`, `action`, `slot` and a function");
  for (const [name, value] of Object.entries({ command, noEffect, parse, onApproval })) {
    if (value != null && typeof value !== "function")
      throw new ConfigurationError(`the \`${name}\` of ${action} must be a function`);
  }
  const { businessKey, expectedVersion, accept = [] } = options;
  if (!(Array.isArray(accept) && accept.every((each) => Number.isInteger(each) && each >= 400 && each < 500)))
    throw new ConfigurationError(
      `the \`accept\` of ${action} must list statuses from 400 to 499, such as [412]`,
    );
  for (const [name, value] of Object.entries({ resource, slot, businessKey, expectedVersion })) {
    const placeholder = typeof value === "string" && PLACEHOLDER.exec(value)?.[0];
    if (!placeholder) continue;
    const message = `the \`${name}\` of ${action} is a constant, so ${placeholder} is not filled in; pass a function of the input`;
    throw new ConfigurationError(message);
  }
  checkDuration("waitMs", options.waitMs ?? 0);
  checkDuration("approvalWaitMs", options.approvalWaitMs ?? 0);
  if (!command && usesInstance(work))
    throw new ConfigurationError(
      `the function of ${action} uses \`this\`, so instances that share a slot would also share its result; ` +
        "pass `command: (input) => ({ input, account: this.account })` with the fields that determine the effect, " +
        "or `command: (input) => input` if there are none",
    );
}
