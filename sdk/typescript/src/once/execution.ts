import { Busy, hasCode, Stale } from "../common/errors.js";
import { now, sleep } from "../common/time.js";
import type { Operation } from "../common/types.js";
import { checkStepRun, type OnceHooks } from "../job/step.js";
import { withinTakeover } from "../job/takeover.js";
import type { Lease } from "../lease.js";
import { enclosingAttempts } from "../request/invocation.js";
import { refuseInTry } from "../request/tries.js";
import type { Run } from "../run.js";
import type { Api } from "../transport/api.js";
import { isFreeze, waitUntilLifted } from "../transport/freeze.js";
import { enter, leave } from "./callers.js";
import { type Claim, Claims } from "./claims.js";
import { Executor } from "./executor.js";
import type { Context, Intent } from "./intent.js";
import { slotKey } from "./keys.js";
import { blockingCaller, deadlock, NESTING_GRACE_MS } from "./nesting.js";
import { recorded, replay, unknown } from "./outcome.js";
import { EXISTS, hasFoundExistingObject, rejectionError } from "./rejections.js";
import { isImported } from "./upgrade.js";

const POLL_MS = 250;
const DEFAULT_TTL_MS = 10_000;

/** One call of a run-once function. It continues from whatever state the operation is in. */
export class Execution {
  #deadline: number;
  #executor?: Executor;
  /** Another agent's queued operation, and the time after which it counts as abandoned. */
  #blocker?: { id: string; preemptAt: number };
  /** A nested call joins the wait queue only after it has seen that its own caller is not the holder. */
  #mayQueue = enclosingAttempts().length === 0;
  #deadlockAt?: number;
  #hasAwaitedApproval = false;

  static async run(handles: Context, intent: Intent): Promise<unknown> {
    const context = withinTakeover(handles, intent.request);
    refuseInTry("a run-once call");
    checkStepRun(context.run);
    const execute = (hooks?: OnceHooks) => Execution.#start(context, intent, hooks);
    return context.run?.worker?.once(intent.request.action, execute) ?? execute();
  }

  static async #start(context: Context, intent: Intent, hooks?: OnceHooks): Promise<unknown> {
    const api = context.run ?? context.client;
    const key = slotKey(intent.request.action, intent.slot);
    const claims = new Claims(api, intent, key, hooks?.beforeClaim);
    const execution = new Execution(context, intent, api, claims, hooks);
    return execution.#result().finally(() => leave(execution));
  }

  private constructor(
    private readonly context: Context,
    private readonly intent: Intent,
    private readonly api: Api,
    private readonly claims: Claims,
    private readonly hooks?: OnceHooks,
  ) {
    this.#deadline = now() + intent.waitMs;
  }

  async #result(): Promise<unknown> {
    for (;;) {
      try {
        const done = await this.#advance(await this.claims.current());
        if (done) return done.result;
      } catch (error) {
        if (isFreeze(error) && !this.#executor?.invoked) {
          await waitUntilLifted(this.api, error, this.intent.signal);
          this.#deadline = now() + this.intent.waitMs;
          continue;
        }
        const blocked = hasCode(error, "operation_in_progress", "already_held", "write_set_conflict");
        // The function's own error is for the caller, even if it has one of these codes.
        if (!blocked || this.#executor?.invoked || now() >= this.#deadline) throw error;
        this.#checkNoDeadlock(error);
        await sleep(POLL_MS, this.intent.signal);
      }
    }
  }

  #checkNoDeadlock(error: unknown): void {
    const caller = blockingCaller(error, this.intent.request);
    this.#mayQueue = !caller;
    if (caller && now() >= (this.#deadlockAt ??= now() + NESTING_GRACE_MS))
      throw deadlock(caller, this.intent.request);
  }

  /** Returns nothing if the operation has changed and must be read again. */
  async #advance({ operation, own }: Claim): Promise<{ result: unknown } | void> {
    const { parse, idempotent } = this.intent;
    const { id, state } = operation;
    if (own) enter(this, id);
    if (state !== "queued") this.#blocker = undefined;
    if (hasFoundExistingObject(operation)) return { result: await this.#replayIfAccepted(operation) };
    if (state === "succeeded" || state === "failed")
      return { result: replay(operation, recorded(operation), parse) };
    if (isImported(operation)) throw unknown(operation, "its intent store had no result");
    // A job cannot choose another slot. If the approval expired during this call, report that first.
    const mayAskAgain = !!this.context.run?.worker && !this.#hasAwaitedApproval;
    if (state === "canceled") return this.claims.afterCancellation(operation, mayAskAgain);
    if (state === "unknown" && !(own && idempotent))
      throw unknown(operation, operation.detail ?? "no result was reported");
    if (state === "queued" && !own && this.#isAbandoned(id)) return this.#preempt(id);
    if (state === "running" || !own) {
      throw new Busy(
        "operation_in_progress",
        `operation ${id} is ${state} for another caller; call again later`,
        { operation: id },
      );
    }
    if (state === "awaiting_approval") return this.#awaitDecision(operation);
    return this.#withLease((run, lease) => {
      const executor = (this.#executor = new Executor(this.context, this.intent, run, lease, this.hooks));
      return lease.during(() => executor.execute(operation));
    }, id);
  }

  async #replayIfAccepted(operation: Operation): Promise<unknown> {
    const { accept, parse, slot } = this.intent;
    if (accept.includes(EXISTS))
      return replay(operation, { ...recorded(operation), state: "succeeded" }, parse);

    const response = new Response(null, { status: EXISTS });
    this.hooks?.onRejection({ response });
    throw await rejectionError(slot, response, false);
  }

  async #awaitDecision(operation: Operation): Promise<void> {
    const { onApproval, approvalWaitMs, waitMs, signal } = this.intent;
    const id = operation.approval!;
    this.#hasAwaitedApproval = true;
    await onApproval?.(await this.api.getApproval(id, { signal }));
    const { state, reason } = await this.api.waitForApproval(id, { waitMs: approvalWaitMs, signal });
    // Only a freeze gives a reason. The next claim then asks again.
    if (
      state === "superseded" &&
      !reason &&
      (await this.api.getOperation(operation.id, { signal })).state !== "canceled"
    )
      throw new Stale(
        "approval_mismatch",
        `approval ${id} was superseded; reread the resource and call again`,
      );
    this.#deadline = now() + waitMs;
  }

  /** After one TTL, an owner that is alive holds the lease or is ahead in its queue. */
  #isAbandoned(id: string): boolean {
    if (this.#blocker?.id !== id)
      this.#blocker = { id, preemptAt: now() + (this.intent.lease.ttlMs ?? DEFAULT_TTL_MS) };
    return !this.claims.canceled && now() >= this.#blocker.preemptAt;
  }

  #preempt(id: string): Promise<void> {
    return this.#withLease(async (run, lease) => {
      try {
        await run.preemptOperation(id, lease.id, { signal: this.intent.signal });
      } catch (error) {
        if (!hasCode(error, "not_found", "invalid_transition")) throw error;
        // The operation has moved on, or this lease may not preempt it.
        this.#blocker = { id, preemptAt: Infinity };
        return;
      }
      // An owner that waits for the lease then finds the operation that replaced its own.
      await this.claims.current();
    });
  }

  async #withLease<T>(work: (run: Run, lease: Lease) => Promise<T>, purpose?: string): Promise<T> {
    const { request, signal } = this.intent;
    const inRun = async (run: Run) => {
      if (this.context.lease) return work(run, this.context.lease);
      const waitMs = this.#mayQueue ? Math.max(0, this.#deadline - now()) : 0;
      const scope = { scope: request.resource, actions: [request.action] };
      const lease = await run.lease(scope, { ...this.intent.lease, purpose, waitMs, signal });
      // A result stands even if the lease was lost meanwhile.
      return work(run, lease).finally(() => lease.release());
    };
    return this.context.run
      ? inRun(this.context.run)
      : this.context.client.run(request.action, { signal }, inRun);
  }
}
