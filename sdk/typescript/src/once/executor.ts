import { randomUUID } from "node:crypto";
import { Failed, hasCode, messageOf, NoEffect, OutcomeUnknown, Unavailable, warn } from "../common/errors.js";
import type { Operation } from "../common/types.js";
import type { OnceHooks } from "../job/step.js";
import type { Lease } from "../lease.js";
import { type Invocation, invocations } from "../request/invocation.js";
import type { Rejection } from "../request/send.js";
import type { Run } from "../run.js";
import { isFreeze, waitUntilLifted } from "../transport/freeze.js";
import { Attempt } from "./attempt.js";
import { cancelAsReplaced } from "./claims.js";
import { hasLostResponse } from "./evidence.js";
import type { Context, Intent } from "./intent.js";
import { type Outcome, replay, succeeded, unknown } from "./outcome.js";
import { EXISTS, heldError, rejectionError, showsExistingObject } from "./rejections.js";
import { report } from "./report.js";

/** When each "no effect" error last left a run-once function, to recognize one that comes from a nested call. */
const raisedAt = new WeakMap<object, number>();
let raised = 0;

/** Executes one operation under a held lease: starts it, calls the function and records what happened. */
export class Executor {
  /** Whether the function has been called. */
  invoked = false;
  /** Whether an earlier attempt may have had an effect, which nothing in this attempt can disprove. */
  #isRetry = false;
  #invocation?: Invocation;

  constructor(
    private readonly context: Context,
    private readonly intent: Intent,
    private readonly run: Run,
    private readonly lease: Lease,
    private readonly hooks?: OnceHooks,
  ) {}

  /** Returns `undefined` if another caller advanced the operation while this one waited for the lease. */
  async execute(claimed: Operation): Promise<{ result: unknown } | undefined> {
    const { signal } = this.intent;
    const current = await this.run.getOperation(claimed.id, { signal });
    if (current.state !== claimed.state) return undefined;
    this.#isRetry = current.state === "unknown";
    signal?.throwIfAborted();
    this.lease.checkHeld();
    let operation: Operation | undefined;
    try {
      operation = current.state === "unknown" ? await this.#resume(current) : await this.#start(current);
    } catch (error) {
      if (!isFreeze(error)) throw error;
      // This waits under the lease, which keeps the callers' order.
      await waitUntilLifted(this.run, error, signal);
      return this.execute(claimed);
    }
    return operation && { result: await this.#invoke(operation, await this.#prepare(operation)) };
  }

  /** Not abortable, because only the response shows whether there is a start to undo. */
  async #start(operation: Operation): Promise<Operation | undefined> {
    const key = randomUUID();
    const send = () => this.run.startOperation(operation.id, this.lease.id, { key });
    let started: Operation;
    try {
      started = await send().catch((error) => {
        if (error instanceof OutcomeUnknown && error.key === key && !error.operation) return send();
        throw error;
      });
    } catch (error) {
      if (await this.#hasMoved(operation, error)) return undefined;
      // Callers can share a lease that was passed in, and then its ID does not show whose start it was.
      const isUndoable = error instanceof OutcomeUnknown || error instanceof Unavailable;
      if (!isUndoable || this.context.lease || this.#isRetry) throw error;
      await this.run.requeueOperation(operation.id, this.lease.id).catch(() => {
        throw error;
      });
      throw new Unavailable("unavailable", `operation ${operation.id} could not start; call again`, {
        cause: error,
      });
    }
    if (started.state === "running") return started;
    if (started.state !== "unknown" || started.executor?.lease !== this.lease.id) return undefined;
    await this.#undo(started);
    throw this.lease.lossError();
  }

  async #resume(operation: Operation): Promise<Operation | undefined> {
    try {
      const resumed = await this.run.resumeOperation(operation.id, this.lease.id);
      return resumed.state === "unknown" ? resumed : undefined;
    } catch (error) {
      if (isFreeze(error)) throw error;
      if (await this.#hasMoved(operation, error)) return undefined;
      throw unknown(operation, `it cannot be resumed: ${messageOf(error)}`, error);
    }
  }

  async #hasMoved({ id, state }: Operation, error: unknown): Promise<boolean> {
    return hasCode(error, "invalid_transition") && (await this.run.getOperation(id)).state !== state;
  }

  /** Does everything between the start and the function, and undoes the start if that fails. */
  async #prepare(operation: Operation): Promise<Attempt> {
    const { signal } = this.intent;
    try {
      const approval = operation.approval ? await this.run.getApproval(operation.approval, { signal }) : null;
      signal?.throwIfAborted();
      this.lease.checkHeld();
      return new Attempt(operation, this.lease, approval?.statement, signal);
    } catch (error) {
      await this.#undo(operation);
      throw error;
    }
  }

  async #invoke(operation: Operation, attempt: Attempt): Promise<unknown> {
    const raisedBefore = raised;
    let value: unknown;
    this.invoked = true;
    const invocation: Invocation = { attempt, writes: 0, isRunning: true, caller: invocations.getStore() };
    this.#invocation = invocation;
    // This call is another effect of the function that encloses it.
    if (invocation.caller) invocation.caller.writes++;
    try {
      value = await invocations.run(invocation, () => this.intent.work(attempt));
    } catch (error) {
      return this.#onError(operation, error, (raisedAt.get(error as object) ?? 0) > raisedBefore);
    } finally {
      Object.assign(invocation, { isRunning: false, caller: undefined });
    }

    const rejection = this.#rejection();
    if (rejection) throw await this.#onRejectedReturn(operation, rejection, value);
    const [outcome, result] = await succeeded(operation, value, this.intent);
    await this.#record(operation, outcome);
    return result;
  }

  /** The error of a nested run-once call does not prove that this function had no effect. */
  async #onError(operation: Operation, error: unknown, isNested: boolean): Promise<unknown> {
    if (error instanceof Failed && !error.operation && !this.#isRetry) {
      const outcome: Outcome = { state: "failed", body: { error: error.message } };
      await this.#record(operation, outcome);
      return replay(operation, outcome, undefined);
    }
    const rejection = this.#rejection();
    if (rejection && !hasLostResponse(error)) {
      await this.#allowRerun(operation, rejection);
      throw rejection.isHeld ? heldError(this.intent.slot, rejection.response, error) : error;
    }
    if (await this.#hadNoEffect(error, isNested)) {
      await this.#undo(operation);
      if (typeof error === "object" && error !== null) raisedAt.set(error, ++raised);
      throw error;
    }
    await this.#reportUnknown(operation);
    const doubt = unknown(operation, messageOf(error), error);
    doubt.message += ". If that error always comes before the effect, also accept it in `noEffect`";
    throw doubt;
  }

  /**
   * Returns the last rejection if guards have rejected all writes of a function, which does not accept that. Outside a job,
   * a rejection is the function's own result, unless the write only lacks an approval.
   */
  #rejection(): Rejection | undefined {
    const { attempt, writes } = this.#invocation!;
    const rejection = attempt.rejections.at(-1);
    if (!rejection || writes > 0 || this.#isRetry) return undefined;
    if (!this.lease.run.worker && !rejection.isHeld) return undefined;
    return this.intent.accept.includes(rejection.response.status) ? undefined : rejection;
  }

  async #allowRerun(operation: Operation, rejection: Rejection): Promise<void> {
    this.hooks?.onRejection(rejection);
    await this.#undo(operation);
    // If this fails, the next call gets the same rejection and tries again.
    if (rejection.isKeySpent) await cancelAsReplaced(this.run, operation.id).catch(() => {});
  }

  /** Ends the attempt of a function that has returned after a rejection, and returns the error for its caller. */
  async #onRejectedReturn(operation: Operation, rejection: Rejection, value: unknown): Promise<Error> {
    const mayRunAgain = this.intent.idempotent || !showsExistingObject(rejection);
    if (mayRunAgain) {
      await this.#allowRerun(operation, rejection);
    } else {
      this.hooks?.onRejection(rejection);
      const [outcome] = await succeeded(operation, value, this.intent);
      await this.#record(operation, { ...outcome, state: "failed", status: EXISTS });
    }
    if (rejection.isHeld) return heldError(this.intent.slot, rejection.response);
    return await rejectionError(this.intent.slot, rejection.response, mayRunAgain);
  }

  async #hadNoEffect(error: unknown, isNested: boolean): Promise<boolean> {
    if (error instanceof NoEffect) return !this.#isRetry && !isNested;
    try {
      return (await this.intent.noEffect?.(error)) === true;
    } catch (cause) {
      warn("`noEffect` threw, so the outcome is unknown", cause);
      return false;
    }
  }

  async #record(operation: Operation, outcome: Outcome): Promise<void> {
    await report(this.run, this.context.client, operation.id, outcome, this.intent.signal);
  }

  /** Returns the operation to the queue after an attempt without effect. After a retry, it stays unknown. */
  async #undo(operation: Operation): Promise<void> {
    if (this.#isRetry) return this.#reportUnknown(operation);
    try {
      await this.run.requeueOperation(operation.id, this.lease.id);
    } catch (error) {
      warn(`operation ${operation.id} had no effect, but could not be requeued; resolve it as failed`, error);
      // After a lost response, the operation may be queued, or running for another caller of the same lease.
      if (error instanceof OutcomeUnknown) return;
      await this.#reportUnknown(operation);
    }
  }

  /** The error's message stays local, as it may hold secrets. If this fails, the lease's end has the same effect. */
  async #reportUnknown({ id }: Operation): Promise<void> {
    await this.run.markUnknown(id, { detail: "the function did not return a result" }).catch(() => {});
  }
}
