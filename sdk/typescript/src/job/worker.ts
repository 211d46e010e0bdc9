import { randomUUID } from "node:crypto";
import { InvalidRequest, StepError } from "../common/errors.js";
import { debugJob } from "../common/log.js";
import type { JobDetails, HistoryEntry } from "../common/types.js";
import type { StepOptions, TakenLease } from "../lease.js";
import type { Attempt } from "../once/attempt.js";
import { enclosingAttempts } from "../request/invocation.js";
import { labelOf, type Prepared } from "../request/prepare.js";
import type { Adapter } from "../request/send.js";
import { refuseInTry } from "../request/tries.js";
import { warnAboutSteps } from "./advice.js";
import { type Begin, targetOf } from "./events.js";
import { type History, historyOf } from "./history.js";
import { MissingWrites } from "./missing.js";
import type { Moves } from "./moves.js";
import { Recorder } from "./recorder.js";
import { checkNotRefused, sendIfRead, unnamedWrite } from "./refusals.js";
import { storedResponses } from "./responses.js";
import { sendResumed } from "./resumed-write.js";
import type { LookupOptions } from "./routing.js";
import { type OnceHooks, type StepCall, stepCalls, type StepResult, type StepRules } from "./step.js";
import { Steps } from "./steps.js";
import { digestInput, digestOf, encodeInput, parseResult, resultProblem, serializeResult } from "./values.js";

const MAX_AWAITED_APPROVALS = 100;

/** The fields of the request to finish a job that list its unapplied calls. */
export type UndoneWork = Pick<JobDetails, "unapplied_calls" | "unapplied_count">;

/** One attempt at a job. It passes each write to the running step, or records it as new after a resumption. */
export class Worker {
  readonly attempt: number;
  /** If set, a return of the job's code does not finish it, and this is the error's message. */
  finishRefusal?: string;
  isFinished = false;
  /** The approvals that the job has paused for. */
  waitsFor: readonly string[] = [];
  /** Whether a write outside any step was refused. */
  hasStrayWrite = false;
  readonly #recorder: Recorder;
  readonly #steps: Steps;
  /** The steps and resumed writes in progress, of which the cluster may not know yet. */
  readonly #pending = new Set<{ what: string }>();
  /** Once the cluster may have the request to resume, it no longer stops a gateway write. */
  #isResuming = false;
  #isResumed = false;
  #missing?: MissingWrites;
  #isAdopting = false;
  #ending?: { verb: string; done: Promise<void> };

  constructor(jobId: string, labels: Record<string, string>, lease: TakenLease, lookups: LookupOptions) {
    this.#recorder = new Recorder(jobId, lease, labels, lookups);
    this.#steps = new Steps(this.#recorder);
    this.attempt = this.#recorder.attempt;
  }

  /** The job's run-once function that the caller is inside. Its operation stands for its write in the history. */
  get runOnceAttempt(): Attempt | undefined {
    return enclosingAttempts().find(({ lease }) => lease === this.#recorder.lease);
  }

  /** Runs the job's code between two comparisons of the history with the services' records, and finishes the job. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.attempt > 1) await this.#recorder.takeOver();
    const result = await work();

    if (this.finishRefusal && !this.#ending) throw new StepError("invalid_step", this.finishRefusal);
    await (this.#ending?.done ?? this.finish());
    return result;
  }

  /** With `withdraw`, it also withdraws the job's gateway, MCP and run-once requests for approval. */
  finish(request?: UndoneWork & { withdraw: boolean }): Promise<void> {
    return this.#endOnce("finish", request);
  }

  async pause(approvals?: readonly string[]): Promise<void> {
    const { job } = this.#recorder.lease;
    if (approvals?.length === 0)
      throw new InvalidRequest(
        "invalid_field",
        `job "${job}" would never become ready, because \`approvals\` is empty; let the attempt fail so that it ` +
          "is retried, or call `pause()` without the option",
      );

    const [named, isFirst] = [approvals?.slice(0, MAX_AWAITED_APPROVALS), !this.#ending];
    await this.#endOnce("pause", named && { approvals: named });
    if (named && isFirst) this.waitsFor = named;
  }

  async #endOnce(verb: "finish" | "pause", body?: object): Promise<void> {
    const [pending] = this.#pending;
    if (pending)
      throw new StepError(
        "invalid_transition",
        `${pending.what} is still running; await it before the job ends`,
      );

    this.#ending ??= { verb, done: this.#end(verb, body) };
    await this.#ending.done;
    if (this.#ending.verb !== verb) throw this.#recorder.lease.lossError();
  }

  async #end(verb: "finish" | "pause", body?: object): Promise<void> {
    const { lease } = this.#recorder;
    let outcome = "failed";
    try {
      const job = await this.#recorder.settleAtEnd();
      if (verb === "finish" && !this.#isResumed) warnAboutSteps(job, this.attempt);
      await this.#recorder.end(verb, body);
      this.isFinished = verb === "finish";
      outcome = this.isFinished ? "finished" : "paused";
    } finally {
      debugJob(lease, "the attempt has %s", outcome);
      await lease.run.end(outcome);
    }
  }

  read(): Promise<JobDetails> {
    return this.#recorder.job();
  }

  settle(): Promise<JobDetails> {
    return this.#recorder.settle();
  }

  /** Returns a number that separates the gateway reads so far from the later ones. */
  async takePosition(): Promise<number> {
    return (await this.#recorder.record({ mark: {} })).mark!;
  }

  /** Lets a gateway write without a step's key be the write of the one step that is running. */
  async adopt(): Promise<void> {
    if (this.#isAdopting || this.#isResumed) return;
    const deferred = this.#recorder.begins.disable();
    for (const step of deferred.length > 0 ? deferred : [""])
      await this.#recorder.recordWithBegin({ adopt: {} }, step);
    this.#isAdopting = true;
    debugJob(this.#recorder.lease, "the running step now adopts the writes of other clients");
  }

  responses(entries: HistoryEntry[]): Promise<Map<number, Response | undefined>> {
    return storedResponses(this.#recorder, entries);
  }

  resultProblem(text: string): string | undefined {
    return resultProblem(text, this.#recorder.lease);
  }

  async step<Input>(
    name: string,
    input: Input,
    work: (input: Input) => unknown,
    { undoes, rerunnable, usesDrafts }: StepOptions,
  ): Promise<unknown> {
    const digest = digestInput(name, input);
    const { moves } = this;
    if (moves.isDeclared)
      moves.noteArguments(digest, moves.formerTexts(encodeInput(name, input)).map(digestOf));

    const checkedWork = () => {
      // A loop can change the object before the function starts.
      if (typeof input !== "object" || digestInput(name, input) === digest) return work(input);
      throw new StepError(
        "invalid_step",
        `the input of the step "${name}" changed during the call; pass each step its own copy`,
      );
    };

    const { lease } = this.#recorder;
    const begin = { step: name, arguments: digest, undoes, rerunnable: rerunnable || undefined };
    const rules = { encode: (value: unknown) => serializeResult(name, value, lease) };
    if (this.#call?.runInner) return parseResult(await this.#call.runInner(begin, checkedWork, rules));
    // Only the cluster sees the requests of a client that has the job's credential.
    const needsRequest = () => !rerunnable && !this.#isAdopting;
    const result = await this.callStep(begin, checkedWork, { ...rules, needsRequest, usesDrafts });
    return result && parseResult(result.text);
  }

  /** Returns `undefined` if there is nothing to undo. */
  async callStep(begin: Begin, work: () => unknown, rules: StepRules): Promise<StepResult | undefined> {
    refuseInTry(`the step "${begin.step}"`);
    if (this.#call ?? this.runOnceAttempt)
      throw new StepError(
        "invalid_step",
        `the step "${begin.step}" is inside another step or a run-once function; call it after that has returned`,
      );
    return this.#during(`the step "${begin.step}"`, () => this.#steps.call({ ...begin }, work, rules));
  }

  /** Keeps the step of an unsent write from finishing without one. If the context is lost, that can be any running step. */
  refuse(error: StepError): StepError {
    this.hasStrayWrite ||= !this.#call;
    for (const call of this.#call ? [this.#call] : this.#steps.running) call.refusal = error;
    return error;
  }

  async resume(): Promise<History> {
    // The takeover has settled the writes of earlier attempts, but not those that this one has made since.
    if (this.#isResumed) return historyOf(this.#recorder, await this.#recorder.settle());

    this.#recorder.begins.stop("a job uses either steps or `resume()`, so remove one of them");
    this.#isResuming = true;
    await this.#recorder.record({ resume: {} }).catch((error) => {
      if (error instanceof StepError) this.#isResuming = false;
      throw error;
    });
    const job = await this.#recorder.job();
    const history = await historyOf(this.#recorder, job);
    this.#missing ??= new MissingWrites(this.#recorder, job.history);
    this.#isResumed = true;
    debugJob(this.#recorder.lease, "the attempt has resumed, so its writes are new");
    return history;
  }

  /** Sends a message of an MCP client. Only the gateway knows which are writes, and the cluster finds their step. */
  async sendMcp(adapter: Adapter, preparing: Promise<Prepared>): Promise<Response> {
    if (this.#isResuming) return this.write(adapter, preparing);
    const request = await preparing;
    await this.adopt();
    request.init.headers.set("Idempotency-Key", randomUUID());
    return checkNotRefused(request, await adapter.send(request));
  }

  get moves(): Moves {
    return this.#recorder.moves;
  }

  /** Throws if the URL is at the old address of a service that has moved. */
  checkAddress(url: string): void {
    const refusal = this.moves.refusalOf(url);
    if (refusal && this.#call) this.#call.refusal = refusal;
    if (refusal) throw refusal;
  }

  get lease(): TakenLease {
    return this.#recorder.lease;
  }

  async write(adapter: Adapter, preparing: Promise<Prepared>): Promise<Response> {
    if (this.#call) return this.#call.write(adapter, preparing);
    if (!this.#isResumed) {
      const request = await preparing;
      const refusal = unnamedWrite(labelOf(request));
      if (this.#isResuming) throw refusal;
      return sendIfRead(adapter, request, refusal).catch((error) => {
        throw error instanceof StepError ? this.refuse(error) : error;
      });
    }

    return this.#during("a write", async () => {
      const [request, { keys }] = [await preparing, this.#recorder.lease.run];
      const missing = adapter.isGateway ? undefined : this.#missing;
      const matches = (await missing?.matching(adapter.name, targetOf(request))) ?? [];
      const missingKey = () => missing?.takeKey(matches);
      const send = () => sendResumed(this.#recorder, adapter, request);
      return keys.send(adapter, request, send, missingKey, this.#recorder.routing.declared);
    });
  }

  async once<T>(action: string, execute: (hooks?: OnceHooks) => Promise<T>): Promise<T> {
    const what = `the run-once call of ${action}`;
    if (this.#call) return this.#call.once(what, execute);
    if (!this.#isResumed) throw this.refuse(unnamedWrite(what));
    return this.#during(what, execute);
  }

  get #call(): StepCall | undefined {
    const call = stepCalls.getStore();
    return call?.recorder === this.#recorder && !call.hasEnded ? call : undefined;
  }

  #during<T>(what: string, action: () => Promise<T>): Promise<T> {
    const pending = { what };
    this.#pending.add(pending);
    return action().finally(() => this.#pending.delete(pending));
  }
}
