import { AsyncLocalStorage } from "node:async_hooks";
import {
  AlreadyWritten,
  ApprovalDenied,
  ApprovalPending,
  isError,
  RingfenceError,
  StepError,
  warn,
  WriteRejected,
} from "../common/errors.js";
import { debugJob } from "../common/log.js";
import type { HistoryEntry } from "../common/types.js";
import { withChanges } from "../request/changes.js";
import { type Evidence, evidenceOf, evidenceOfError, isSuccess } from "../request/evidence.js";
import { keyOf, labelOf, type Prepared } from "../request/prepare.js";
import type { StepReads } from "../request/reads.js";
import type { Adapter } from "../request/send.js";
import type { Run } from "../run.js";
import { addAdvice, resolveCommand, staleAdvice } from "./advice.js";
import { type Begin, type End, type HistoryUpdate, staleCondition, targetOf } from "./events.js";
import { observers } from "./observer.js";
import type { Recorder } from "./recorder.js";
import { sendIfRead } from "./refusals.js";
import { copyOf } from "./responses.js";
import { StepWrite } from "./step-write.js";

export const stepCalls = new AsyncLocalStorage<StepCall | undefined>();

/** Returns the step of this run that the caller is inside. */
export function runningStep(run: Run | undefined): StepCall | undefined {
  const call = stepCalls.getStore();
  return call && !call.hasEnded && call.recorder.lease.run === run ? call : undefined;
}

/** Throws inside a step of another run, whose history would miss the write. */
export function checkStepRun(run: Run | undefined): void {
  const call = stepCalls.getStore();
  if (!call || call.hasEnded || call.recorder.lease.run === run) return;
  call.refusal = new StepError(
    "invalid_step",
    `the step "${call.name}" cannot write under another run; use the job's own lease and client`,
  );
  throw call.refusal;
}

export function noteRequest(): void {
  for (const each of [stepCalls.getStore(), observers.getStore()]) if (each) each.hasMadeRequest = true;
  const observer = observers.getStore();
  if (observer) observer.hasMetOutage = true;
}

/** Records the key of an operation before a run-once call claims it. */
export type BeforeClaim = (key: string) => Promise<void>;

/** The means by which a run-once call reports to its step. */
export interface OnceHooks {
  beforeClaim: BeforeClaim;
  /** Without a `request`, this is the replay of a creation that has found its object. */
  onRejection(rejection: { request?: Prepared; response: Response }): void;
}

/** How the outcome of a step's function is recorded. */
export interface StepRules {
  /** Returns the result as JSON text. `isLookedUp` is whether only a lookup has confirmed the write. */
  encode: (value: unknown, isLookedUp: boolean) => string;
  /** Returns whether an unguarded tool has failed without an effect. */
  noEffect?: (error: unknown) => boolean;
  /** Returns whether the function must have read or written through this package. */
  needsRequest?: () => boolean;
  /** False if the step has declared that its write is not built on a draft. */
  usesDrafts?: boolean;
}

export interface StepResult {
  /** The result as JSON text. */
  text: string;
  entry: HistoryEntry;
  isReplay: boolean;
  readPositions?: string;
}

/** A request or run-once call that did not succeed. */
interface Failure {
  request?: Prepared;
  evidence?: Evidence;
  response?: Response;
  error?: unknown;
}

/** One call of a step's function. It permits one write, and finishes only if that write is confirmed. */
export class StepCall {
  hasMadeRequest = false;
  /** The error of an unsent write that may have been meant as this step's. */
  refusal?: StepError;
  /** The cluster's response to the end of the step. */
  ending?: HistoryUpdate;
  /** Set by a tool call, whose function can have steps of its own. Returns the result as JSON text. */
  runInner?: (begin: Begin, work: () => unknown, rules: StepRules) => Promise<string>;
  /** Whether the target has replayed the write from its record. */
  isReplayed = false;
  /** Whether the function has returned without a request, so that this package has not seen its effect. */
  isEmpty = false;
  readonly #write: StepWrite;
  /** The request that has taken effect although its response was lost. */
  #lost?: Prepared;
  #hasWritten = false;
  #hasDroppedRejection = false;
  #staleCondition?: string;
  #failures: Failure[] = [];
  /** Requests take turns, because only the response to one shows whether the next is a second write. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(
    readonly recorder: Recorder,
    readonly name: string,
    entry?: HistoryEntry,
    /** Missing in a tool call, whose conversation has its own positions. */
    readonly reads?: StepReads,
  ) {
    this.#write = new StepWrite(recorder, name, entry);
  }

  get hasEnded(): boolean {
    return this.#write.hasEnded;
  }

  get hasSentWrite(): boolean {
    return this.#hasWritten || this.#failures.length > 0;
  }

  get #isUnconfirmed(): boolean {
    // An unguarded tool is unknown without a target, until its own return confirms it.
    const isUnknown = this.#write.entry?.outcome === "unknown" && this.#write.entry.target;
    return !this.#hasWritten && Boolean(this.#failures.length > 0 || this.refusal || isUnknown);
  }

  /** Runs the function, and returns its result as the cluster has stored it. */
  async run(
    work: () => unknown,
    { encode, noEffect, needsRequest }: StepRules,
    positionsOf: (result: string) => string | undefined,
  ): Promise<StepResult> {
    let hasReturned = false;
    try {
      const value = await stepCalls.run(this, work);
      hasReturned = true;
      // The function may have started a write without awaiting it.
      for (let awaited; awaited !== this.#queue;) await (awaited = this.#queue);
      this.#write.hasEnded = true;

      await this.#write.noteFailure();
      await this.#checkConfirmed();
      if (needsRequest?.()) this.#checkNotEmpty();
      const text = encode(value, this.#isUnconfirmed);
      const readPositions = positionsOf(text);
      const entry = await this.#end({ result: text, read_positions: readPositions });
      if (!entry.is_finished) throw this.#unfinished(entry);
      return { text, entry, isReplay: false, readPositions };
    } catch (error) {
      await this.#fail(error, !hasReturned && noEffect?.(error));
      throw error;
    }
  }

  /** Keeps the step from ending before a request is known to be a read or its write. */
  waitFor(deciding: Promise<unknown>): void {
    this.#queue = Promise.allSettled([this.#queue, deciding]);
  }

  /** Lets the step finish without a write, if `retryOnConflict` decides on none after a conflict. */
  dropRejection(request: Prepared): void {
    this.#failures = this.#failures.filter((each) => each.request !== request);
    this.#hasDroppedRejection = true;
    this.#staleCondition = undefined;
  }

  /** Returns whether a lookup finds a write whose response was lost. From then on, only a resend of it is allowed. */
  async confirmLostWrite(): Promise<boolean> {
    const request = this.#failures.findLast(({ evidence }) => evidence === "unknown")?.request;
    if (!request || this.#hasWritten) return false;

    await this.#write.noteFailure();
    if ((await this.#write.settle()).outcome !== "done") return false;
    debugJob(this.recorder.lease, "the write of the step %j is done, but its response is lost", this.name);
    this.#lost = request;
    return true;
  }

  async #fail(error: unknown, hadNoEffect?: boolean): Promise<void> {
    const { lease, begins } = this.recorder;
    debugJob(lease, "the step %j has thrown %s", this.name, isError(error) ? error.name : typeof error);
    this.#write.hasEnded = true;
    await this.#write.noteFailure();

    const end = { stale: this.#staleCondition, no_effect: hadNoEffect || undefined };
    if (!this.ending)
      await this.#end(end).catch((cause) => {
        // The cluster has rejected the deferred `begin`, as when the history is full.
        const field = cause instanceof RingfenceError && cause.problem?.field;
        if (begins.pending.delete(this.name) && (field === "step" || field === "redo")) return;
        // The cluster may count the step as running or returned, and would take another call for a mistake in the job.
        lease.interrupt();
      });

    const advice = this.ending && staleAdvice(lease.job, this.ending);
    if (!advice) return;
    warn(`the step "${this.name}" of the job ${lease.job} was rejected`, advice);
    addAdvice(error, advice);
  }

  /** Returns the error for a step that the cluster has not finished, because of a write that another client sent. */
  #unfinished(entry: HistoryEntry): Error {
    if (!entry.is_rejected || entry.outcome === "unknown" || entry.outcome === "failed")
      return this.recorder.unknown(entry);

    const error = Object.assign(new WriteRejected(this.name), {
      status: entry.outcome === "done" ? undefined : (entry.status ?? undefined),
    });
    if (entry.outcome === "done")
      error.message =
        `the step "${this.name}" has already made a write, so a different one was not sent; ` +
        "give each write a step of its own, and keep it the same in a retry";
    return error;
  }

  /** Sends a request that is the step's write, unless the gateway treats it as a read. */
  write(adapter: Adapter, preparing: Promise<Prepared>): Promise<Response> {
    return this.#inTurn(async (failure) => {
      const request = (failure.request = await preparing);
      const refusal = this.#refusalOf(labelOf(request), request);
      const response = await (refusal
        ? sendIfRead(adapter, request, refusal)
        : this.#send(adapter, request, failure));

      if (!isSuccess(response)) {
        failure.response = await copyOf(response);
        if (!refusal) this.#staleCondition = staleCondition(request, response);
      } else if (!refusal && (!adapter.isGateway || response.headers.has("Ringfence-Operation"))) {
        this.#hasWritten = true;
        this.#staleCondition = undefined;
        this.isReplayed = response.headers.get("Idempotency-Replayed") === "true";
      } else {
        // The request is a read, and so were its earlier sends.
        this.#failures = this.#failures.filter((each) => each.request?.digest !== request.digest);
      }
      return response;
    });
  }

  /** Makes a run-once call the step's write. */
  once<T>(what: string, execute: (hooks: OnceHooks) => Promise<T>): Promise<T> {
    return this.#inTurn(async (failure) => {
      const refusal = this.#refusalOf(what);
      if (refusal) throw refusal;
      this.#checkNoOtherUnknown();

      const result = await execute({
        beforeClaim: (key) => this.#write.announce({ key }),
        onRejection: ({ request, response }) => {
          failure.response = response.clone();
          this.#staleCondition = request ? staleCondition(request, response) : "";
        },
      });
      this.#staleCondition = undefined;
      this.#hasWritten = true;
      return result;
    });
  }

  /** An action counts as failed until it proves otherwise. Its callbacks are outside the step, or they would wait for it. */
  #inTurn<T>(action: (failure: Failure) => Promise<T>): Promise<T> {
    this.hasMadeRequest = true;
    const failure: Failure = {};
    const result = this.#queue.then(() => {
      this.#failures.push(failure);
      return stepCalls.run(undefined, action, failure);
    });
    this.#queue = result.catch((error) => {
      failure.error = error;
      this.#hasWritten ||= error instanceof AlreadyWritten;
    });
    return result;
  }

  #refusalOf(what: string, request?: Prepared): StepError | undefined {
    const refuse = (why: string) =>
      new StepError("invalid_step", `${what} was not sent, because the step "${this.name}" ${why}`);
    const how = this.runInner ? ' inside the tool, as in `await lease.step("mail", id, sendMail)`' : "";
    if (this.#hasWritten || (this.#lost && this.#lost.digest !== request?.digest))
      return refuse(`has already made a write; give each write a step of its own${how}`);

    const key = request && keyOf(request);
    // The advice of `OutcomeUnknown` leads a caller to pass the step's key.
    if (key !== undefined && key !== this.#write.entry?.key)
      return refuse(
        "has its own key; remove the Idempotency-Key header. " +
          "A gateway client that always sends one needs the credential from `lease.env()` instead",
      );
    return undefined;
  }

  async #send(adapter: Adapter, request: Prepared, failure: Failure): Promise<Response> {
    this.#checkNoOtherUnknown(targetOf(request));
    this.#write.resendsLostWrites = observers.getStore()?.isGuarded === true;
    this.#write.resend = observers.getStore()?.onWrite?.(request, adapter.isGateway, this.name);
    try {
      const response = await (adapter.isGateway
        ? this.#write.toGateway(adapter, request)
        : this.#write.toGuard(adapter, request));
      failure.evidence = await evidenceOf(response);
      debugJob(
        this.recorder.lease,
        "write %d got the status %d (%s)",
        this.#write.entry!.number,
        response.status,
        failure.evidence,
      );
      return response;
    } catch (error) {
      failure.evidence = evidenceOfError(error);
      throw error;
    }
  }

  /** The success of a different write would finish the step, although the first may never have arrived. */
  #checkNoOtherUnknown(target?: string): void {
    const other = this.#failures.find(
      ({ evidence, request }) => evidence === "unknown" && targetOf(request!) !== target,
    );
    if (other) throw this.recorder.unknown(this.#write.entry!, other.error);
  }

  /** `fetch` does not throw for an error status, so a function can easily return without having written. */
  async #checkConfirmed(): Promise<void> {
    if (!this.#isUnconfirmed) return;

    const last = this.#failures.at(-1);
    const entry = await this.#write.settle();
    if (entry.outcome === "done") return;
    if (entry.outcome === "not_done" && this.#hasDroppedRejection && !last && !this.refusal) return;
    if (last?.error instanceof StepError) throw last.error;

    // The cluster knows nothing of a request that has not reached the gateway yet.
    const mayArrive = !entry.operation && this.#failures.some(({ evidence }) => evidence === "unknown");
    if (mayArrive || entry.outcome === "unknown" || entry.outcome === "failed")
      throw this.recorder.unknown(entry, last?.error);
    if (last?.request && (last.error instanceof ApprovalPending || last.error instanceof ApprovalDenied))
      throw last.error;
    if (this.refusal) throw this.refusal;
    const rejected = new WriteRejected(this.name, last?.response, { cause: last?.error });
    throw await withChanges(rejected, last?.response);
  }

  /** A request of a plain `fetch` is invisible here, and its step would finish even after a 401. */
  #checkNotEmpty(): void {
    if (this.hasMadeRequest || this.#isUnconfirmed || this.#write.entry?.outcome === "done") return;

    this.isEmpty = true;
    // Only an entry without a write can become unknown.
    this.#write.abandonKey();
    const command = resolveCommand(this.recorder.lease.job, this.name, "--done|--again");
    throw new StepError(
      "invalid_step",
      `the outcome of the step "${this.name}" is unknown, because it has neither read nor written through the SDK; if ` +
        "it has no effect, pass `rerunnable: true`. Otherwise send its request with `guardFetch(job)` or " +
        `\`gatewayFetch(job)\`, or wrap its effect in \`job.once\`. Then check what it has done, and run ${command}`,
    );
  }

  async #end(end: Partial<End>): Promise<HistoryEntry> {
    this.#write.hasEnded = true;
    this.ending = await this.recorder.record({
      end: { step: this.name, finding: this.#write.finding, ...end },
    });
    return this.ending.entry!;
  }
}
