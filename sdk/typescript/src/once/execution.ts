import type { Api } from "../api.js";
import type { Client } from "../client.js";
import {
  ApprovalDenied,
  Busy,
  Conflict,
  Failed,
  hasCode,
  messageOf,
  OutcomeUnknown,
  Stale,
  warn,
} from "../errors.js";
import type { LeaseOptions } from "../lease/holder.js";
import type { Lease } from "../lease/lease.js";
import type { Run } from "../run.js";
import { now, sleep } from "../time.js";
import { toJson } from "../transport/wire.js";
import type { Approval, Operation, OperationRequest } from "../types.js";
import { Attempt } from "./attempt.js";
import { replay, report } from "./report.js";
import type { IntentStore, Outcome } from "./store.js";

const POLL_MS = 250;
const MAX_QUEUE_WAIT_MS = 300_000;

/** The handles that exist already. An execution creates and ends the others. */
export interface Context {
  client: Client;
  run?: Run;
  lease?: Lease;
}

interface Intent {
  request: OperationRequest;
  store: IntentStore;
  slot: string;
  lease: LeaseOptions;
  idempotent: boolean;
  waitMs: number;
  approvalWaitMs?: number;
  onApproval?: (approval: Approval) => unknown;
  signal?: AbortSignal;
  work: (attempt: Attempt) => unknown;
}

/** One call of a run-once function. It continues from whatever state the operation is in. */
export class Execution {
  readonly #api: Api;
  #deadline: number;

  constructor(
    private readonly context: Context,
    private readonly intent: Intent,
  ) {
    this.#api = context.run ?? context.client;
    this.#deadline = now() + intent.waitMs;
  }

  async result(): Promise<unknown> {
    const { store, slot, request, signal } = this.intent;
    const key = await store.key(slot);
    for (;;) {
      try {
        const done = await this.#advance(await this.#api.createOperation(key, request, { signal }));
        if (done) return done.result;
      } catch (error) {
        const blocked = hasCode(error, "operation_in_progress", "already_held", "write_set_conflict");
        if (!blocked || now() >= this.#deadline) throw error;
        await sleep(POLL_MS, signal);
      }
    }
  }

  /** Returns nothing if the operation has changed and must be read again. */
  async #advance(operation: Operation): Promise<{ result: unknown } | void> {
    const { id, state } = operation;
    const stored = await this.#storedOutcome(operation);
    if (stored && (state === "running" || state === "unknown") && operation.outcome !== "reused")
      await report(this.#api, this.context.client, id, stored);
    if (stored || state === "succeeded" || state === "failed") return { result: replay(operation, stored) };
    if (state === "canceled") throw await this.#cancellation(operation);
    // An operation found by its business key belongs to the agent that claimed it.
    const own = operation.outcome !== "reused";
    if (state === "unknown" && !(own && this.intent.idempotent))
      throw unknown(operation, operation.detail ?? "no result was reported");
    if (state === "running" || !own) {
      throw new Busy(
        "operation_in_progress",
        `operation ${id} is ${state} for another caller; call again later`,
        { operation: id },
      );
    }
    if (state === "awaiting_approval") return this.#awaitDecision(operation.approval!);
    const outcome = await this.#withLease((run, lease) => this.#execute(run, lease, operation));
    if (outcome) return { result: replay(operation, outcome) };
  }

  /** The store outranks the cluster, which forgets a key after a restore or under another principal. */
  async #storedOutcome(operation: Operation): Promise<Outcome | undefined> {
    const stored = await this.intent.store.read(this.intent.slot, "outcome");
    if (!stored || stored.fingerprint === operation.fingerprint) return stored;
    throw new Conflict(
      "fingerprint_conflict",
      `the slot "${this.intent.slot}" was used for another command; use a new slot`,
    );
  }

  async #awaitDecision(id: string): Promise<void> {
    const { onApproval, approvalWaitMs, waitMs, signal } = this.intent;
    await onApproval?.(await this.#api.getApproval(id, { signal }));
    const { state } = await this.#api.waitForApproval(id, { waitMs: approvalWaitMs, signal });
    if (state === "superseded")
      throw new Stale(
        "approval_mismatch",
        `approval ${id} was superseded; reread the resource and call again`,
      );
    this.#deadline = now() + waitMs;
  }

  async #cancellation({ id, approval, detail }: Operation): Promise<Error> {
    const decision = approval ? await this.#api.getApproval(approval) : undefined;
    const details = { operation: id };
    if (decision?.state === "denied")
      return new ApprovalDenied("approval_denied", `operation ${id} was denied: ${decision.reason}`, details);
    const message = `operation ${id} was canceled (${detail}); use a new slot to try again`;
    return decision?.state === "expired"
      ? new Stale("approval_expired", message, details)
      : new Conflict("canceled", message, details);
  }

  async #withLease<T>(work: (run: Run, lease: Lease) => Promise<T>): Promise<T> {
    const { request, signal } = this.intent;
    const inRun = async (run: Run) => {
      if (this.context.lease) return work(run, this.context.lease);
      const waitMs = Math.ceil(Math.min(Math.max(0, this.#deadline - now()), MAX_QUEUE_WAIT_MS));
      const scope = { scope: request.resource, actions: [request.action] };
      const lease = await run.lease(scope, { ...this.intent.lease, waitMs, signal });
      // A result stands even if the lease was lost meanwhile.
      return work(run, lease).finally(() => lease.release());
    };
    return this.context.run
      ? inRun(this.context.run)
      : this.context.client.run(request.action, { signal }, inRun);
  }

  async #execute(run: Run, lease: Lease, claimed: Operation): Promise<Outcome | undefined> {
    this.intent.signal?.throwIfAborted();
    lease.check();
    const operation = await this.#start(run, lease, claimed);
    if (!operation) return undefined;
    let outcome: Outcome;
    try {
      outcome = await this.#invoke(run, lease, operation);
    } catch (cause) {
      // The message stays local, as it may hold secrets. If this call fails, the lease's end has the same effect.
      await run.markUnknown(operation.id, { detail: "the function did not return a result" }).catch(() => {});
      throw unknown(operation, messageOf(cause), cause);
    }
    await this.intent.store
      .create(this.intent.slot, "outcome", outcome)
      .catch((error) => warn(`failed to store the result of operation ${operation.id}`, error));
    await report(run, this.context.client, operation.id, outcome);
    return outcome;
  }

  /** Returns `undefined` if another caller advanced the operation while this one waited for the lease. */
  async #start(run: Run, lease: Lease, { id, state }: Operation): Promise<Operation | undefined> {
    const current = await run.getOperation(id);
    if (current.state !== state || (await this.#storedOutcome(current))) return undefined;
    if (state === "unknown") return current;
    try {
      // Not abortable: an abandoned start would leave the operation unknown.
      const started = await run.startOperation(id, lease.id);
      return started.state === "running" ? started : undefined;
    } catch (error) {
      if (hasCode(error, "invalid_transition") && (await run.getOperation(id)).state !== state)
        return undefined;
      throw error;
    }
  }

  async #invoke(run: Run, lease: Lease, operation: Operation): Promise<Outcome> {
    const { store, slot, idempotent, signal, work } = this.intent;
    const { fingerprint } = operation;
    const approval = operation.approval ? await run.getApproval(operation.approval) : undefined;
    const first = await store.create(slot, "started", operation.id);
    if (!first && !idempotent) throw new Error("the intent store shows an earlier execution");
    lease.check();
    try {
      const result = await work(new Attempt(operation, lease, approval?.statement, signal));
      return { fingerprint, state: "succeeded", body: JSON.parse(toJson(result ?? null)) };
    } catch (error) {
      // The rejection of a retry, or the failure of a nested operation, does not prove that nothing happened.
      if (!(error instanceof Failed) || !first || error.operation) throw error;
      return { fingerprint, state: "failed", body: { error: error.message } };
    }
  }
}

function unknown({ id, key }: Operation, why: string, cause?: unknown): OutcomeUnknown {
  return new OutcomeUnknown(
    `the outcome of operation ${id} is unknown (${why}); check the target, then call resolveOperation`,
    { operation: id, key, cause },
  );
}
