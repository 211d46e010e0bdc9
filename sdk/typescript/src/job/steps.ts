import { hasCode, RingfenceError, StepError } from "../common/errors.js";
import { debugJob } from "../common/log.js";
import type { HistoryEntry } from "../common/types.js";
import type { Begin, HistoryUpdate } from "./events.js";
import { observers } from "./observer.js";
import type { Recorder } from "./recorder.js";
import { Refusals } from "./refused.js";
import { JobReads } from "./step-reads.js";
import { StepCall, type StepResult, type StepRules } from "./step.js";

/** The steps of one attempt. Decides whether a call runs, is replayed or repeats a name. */
export class Steps {
  readonly running = new Set<StepCall>();
  readonly #calling = new Set<Begin>();
  readonly #returned = new Set<string>();
  /** A framework can run a finished tool call again, which the cluster would take for a repeated name. */
  readonly #toolResults = new Map<string, StepResult>();
  readonly #reads: JobReads;
  readonly #refusals: Refusals;

  constructor(private readonly recorder: Recorder) {
    this.#reads = new JobReads(recorder);
    this.#refusals = new Refusals(recorder);
  }

  /** Returns `undefined` if there is nothing to undo. */
  async call(begin: Begin, work: () => unknown, rules: StepRules): Promise<StepResult | undefined> {
    const [{ step, tool }, { lease }] = [begin, this.recorder];
    const toolCall = `${begin.arguments} ${step}`;
    lease.checkHeld();
    if (tool && this.#toolResults.has(toolCall)) return this.#toolResults.get(toolCall);

    this.#reads.loadStaleSteps();
    this.#refusals.noteCall(step);
    this.#calling.add(begin);
    try {
      // The function can have an effect that no guard sees.
      if (lease.isFrozen) await lease.waitWhileFrozen();
      const { entry, result: text, read_positions: readPositions } = (await this.#begin(begin)) ?? {};
      if (entry === null) return void debugJob(lease, "the step %j has nothing to undo", step);

      const result = text
        ? { text, entry: entry!, isReplay: true, readPositions }
        : await this.#run(begin, entry, work, rules);
      debugJob(lease, "the step %j is %s", step, result.isReplay ? "replayed" : "finished");
      this.#returned.add(step);
      this.#reads.noteResult(begin, result);
      if (tool) this.#toolResults.set(toolCall, { ...result, isReplay: true });
      return result;
    } finally {
      this.#calling.delete(begin);
    }
  }

  async #begin(begin: Begin): Promise<HistoryUpdate | undefined> {
    const [{ step }, { recorder }] = [begin, this];
    try {
      return await recorder.begin(begin);
    } catch (error) {
      if (error instanceof StepError && hasCode(error, "invalid_transition") && this.#isRepeated(begin)) {
        debugJob(recorder.lease, "the name %j is used twice", step);
        // A retry that starts at the second call would otherwise replay the first.
        await recorder.recordWithBegin({ repeat: step }, step);
      } else if (error instanceof RingfenceError && error.inDoubt && error.problem?.field !== "step") {
        // The cluster may count the step as running, and would take another call for a mistake in the job.
        await recorder
          .record({ end: { step, no_effect: begin.unguarded } })
          .catch(() => recorder.lease.interrupt());
      }
      throw error;
    }
  }

  #isRepeated(begin: Begin): boolean {
    const hasOtherCall = [...this.#calling].some((other) => other !== begin && other.step === begin.step);
    return !begin.tool && (hasOtherCall || this.#returned.has(begin.step));
  }

  async #run(
    begin: Begin,
    entry: HistoryEntry | undefined,
    work: () => unknown,
    rules: StepRules,
  ): Promise<StepResult> {
    const { step, tool } = begin;
    debugJob(this.recorder.lease, "the step %j runs", step);
    const reads = tool || observers.getStore() ? undefined : this.#reads.start(begin, entry, rules.usesDrafts);
    const call = new StepCall(this.recorder, step, entry, reads);
    const positionsOf = (result: string) => this.#reads.stored(result, reads);
    this.#returned.delete(step);
    this.running.add(call);
    try {
      return await call.run(this.#refusals.workOf(step, work), rules, positionsOf);
    } finally {
      if (call.isEmpty && call.ending) await this.#recordUnknown(begin);
      this.running.delete(call);
      if (call.ending?.entry) this.#reads.noteEnd(call.ending.entry);
      for (const name of call.ending?.reset ?? []) this.#returned.delete(name);
    }
  }

  /** The cluster counts an unguarded call without a result as unknown, and lets no retry run it. */
  async #recordUnknown(begin: Begin): Promise<void> {
    try {
      await this.recorder.begin({ ...begin, unguarded: true });
      await this.recorder.record({ end: { step: begin.step } });
    } catch {
      // The cluster may count the step as running, and would take another call for a mistake in the job.
      this.recorder.lease.interrupt();
    }
  }
}
