/** The rule: a tool call may write only if its conversation has seen the job's latest writes. */
import { AsyncLocalStorage } from "node:async_hooks";
import { Conflict, LeaseLost, OutcomeUnknown, StepError, warnOnce, WriteLost } from "../errors.js";
import type { TakenLease } from "../lease/lease.js";
import { debugJob } from "../log.js";
import { rejectUnknown } from "../options.js";
import { resolveCommand } from "../strict/advice.js";
import type { Worker } from "../strict/worker.js";
import type { HistoryEntry } from "../types.js";
import {
  type Call,
  callOf,
  type CallRequest,
  type FailedCall,
  type Outcome,
  summaryOf,
  type ToolCall,
  Unfinished,
} from "./calls.js";
import { type CallRecord, failedCallOf, latest, Ledger, readReceipt, readWindows } from "./ledger.js";
import { Reads } from "./reads.js";
import { causes, hadNoEffect, Notice, Steps } from "./steps.js";
import * as texts from "./texts.js";
import { Turns } from "./turns.js";
import { Versions } from "./versions.js";

const MAX_HOLD_FAILURES = 10;
const MAX_HOLD_RESULTS = 20;
const MAX_HOLD_WINDOWS = 20;
const MAX_HOLD_RESOURCES = 20;
const FATAL = [LeaseLost, StepError, WriteLost];

/** The options of `AgentJob`. */
export interface AgentJobOptions {
  /** The names of the tools that do not write. Default: none. */
  reads?: readonly string[];
  /** The names of the tools that only run a sub-agent, whose tools this job wraps too. Default: none. */
  delegates?: readonly string[];
  /**
   * The names of the tools that write only through a guard, the gateway or a run-once function, or `true` for all. If
   * any other tool fails before such a request, its outcome is unknown unless it throws `NoEffect`. Default: none.
   */
  guarded?: boolean | readonly string[];
}

/** A call in progress, with the receipts that its sub-agent has seen. */
interface Frame {
  rule: Rule;
  call: Call;
  work: () => unknown;
  signal?: AbortSignal;
  versions: Versions;
  receipts: Set<string>;
  /** The receipts of the sub-agent's calls, in their order. */
  results: string[];
}

const frames = new AsyncLocalStorage<Frame>();

/** The tool calls of one attempt at a job. */
export class Rule {
  readonly reads: Set<string>;
  /** The names of the tools that the program has given to the wrapper. */
  readonly tools = new Set<string>();
  dismissed: FailedCall[] = [];
  readonly #delegates: Set<string>;
  readonly #guarded: boolean | Set<string>;
  readonly #lease: TakenLease;
  readonly #worker: Worker;
  readonly #steps: Steps;
  readonly #reads: Reads;
  readonly #turns = new Turns();
  readonly #frames = new Set<Frame>();
  readonly #held = new Map<string, Call>();
  /** The writing calls without an outcome. One that is aborted while it waits is in no history. */
  readonly #unrecorded = new Set<Call>();
  readonly #withoutEffect = new Set<string>();
  #fatal?: Error;

  constructor(lease: TakenLease, { reads, delegates, guarded = false, ...rest }: AgentJobOptions) {
    rejectUnknown(rest);
    this.reads = new Set(reads);
    this.#delegates = new Set(delegates);
    this.#guarded = typeof guarded === "boolean" ? guarded : new Set(guarded);
    this.#lease = lease;
    this.#worker = lease.strictWorker("AgentJob");
    this.#steps = new Steps(this.#worker, lease);
    this.#reads = new Reads(this.#worker, lease.job, this.#turns, this.reads);

    this.#worker.requireLevel12("wrapping an agent");
    if (this.#worker.finishRefusal)
      throw new StepError(
        "invalid_transition",
        "the lease already has an AgentJob; use that one for all agents of the job",
      );
    this.#worker.finishRefusal =
      "the job has an agent, so only its AgentJob can finish it; call `job.finish(result)`, or " +
      "`lease.pause()` if the agent waits for a person";
  }

  /** Whether the agent must end, although its framework would pass the error to the model. */
  get mustStop(): boolean {
    return this.#fatal !== undefined;
  }

  check(): void {
    if (this.#fatal) throw this.#fatal;
    this.#lease.check();
  }

  /** Runs, replays or holds a call. A tool's own error passes through. */
  async call(request: CallRequest, work: () => unknown, signal?: AbortSignal): Promise<Outcome> {
    const parent = frames.getStore()?.rule === this ? frames.getStore() : undefined;
    const call = callOf(request, parent?.call);
    // A sub-agent's task can build on what its parent has read.
    const versions = this.#reads.versions(call, parent?.versions.report());
    const frame: Frame = { rule: this, call, work, signal, versions, receipts: new Set(), results: [] };
    this.#frames.add(frame);
    try {
      this.check();
      if (parent && !this.#delegates.has(parent.call.tool))
        throw new StepError(
          "invalid_transition",
          `the tool "${parent.call.tool}" runs an agent; list it in \`delegates\``,
        );

      const outcome = await frames.run(frame, () => this.#dispatch(frame));
      for (const receipt of [...request.receipts, ...outcome.receipts]) parent?.receipts.add(receipt);
      parent?.results.push(...outcome.receipts);
      return outcome;
    } catch (error) {
      const errors = [...causes(error), ...causes(this.#lease.signal.reason)];
      this.#fatal ??= errors.find((each) => FATAL.some((kind) => each instanceof kind));
      throw error;
    } finally {
      this.#frames.delete(frame);
    }
  }

  async #dispatch(frame: Frame): Promise<Outcome> {
    const { call } = frame;
    if (this.reads.has(call.tool)) return this.#reads.run(call, frame.versions, frame.work);
    if (this.#delegates.has(call.tool)) return this.#delegate(frame);

    this.#unrecorded.add(call);
    const outcome = await this.#turns.take(() => this.#write(frame));
    this.#unrecorded.delete(call);
    return outcome;
  }

  async #delegate({ call, work, versions, receipts, results }: Frame): Promise<Outcome> {
    // A sub-agent needs only its own receipts, so it would repeat a write that another agent has made.
    const hold = await this.#turns.take(async () => {
      const ledger = await this.#ledger();
      return ledger.hasSeenWrites(call, { isDelegation: true })
        ? this.#holdForReads(call)
        : this.#hold(ledger, call);
    });
    if (hold) return hold;

    this.#held.delete(call.digest);
    const output = await work();
    this.check();

    const conversation = `${call.conversation}${call.tool}/`;
    const writes = (await this.#ledger({ settle: false })).writes(conversation);
    const hasSeen = latest(writes, conversation).every((each) => receipts.has(each.receipt));
    const written = hasSeen ? latest(writes, call.conversation).map((each) => each.receipt) : [];
    const inherited = versions.report();
    const reads = new Versions([...inherited, ...results])
      .report()
      .filter((each) => !inherited.includes(each));
    return { output, receipts: [...written, ...reads] };
  }

  async #write(frame: Frame): Promise<Outcome> {
    this.check();
    const { call } = frame;
    const ledger = await this.#ledger();
    const failure = this.#unguardedFailure(ledger);
    if (failure) throw (this.#fatal ??= failure);

    const record = ledger.recordOf(call);
    if (record?.hasSucceeded) {
      if (ledger.isSuperseded(record)) return this.#hold(ledger, call);
      // Otherwise, the tool runs again to rebuild a result that a crash has cut off.
      if (record.entry.is_finished) {
        debugJob(this.#lease, "replaying the call %s", record.step);
        return this.#steps.replay(record);
      }
    }

    for (const entry of ledger.unknown) {
      const isResend = record?.entries.includes(entry) && entry.target;
      if (!isResend) throw this.#block(ledger, entry, call);
    }

    if (!ledger.hasSeenWrites(call) || (!record && ledger.rewordsUnseenFailure(call)))
      return this.#hold(ledger, call);
    const hold = this.#holdForReads(call);
    if (hold) return hold;

    // The conversation does not have the receipts of this reply's earlier calls yet.
    for (const sibling of ledger.writes(call.conversation))
      if (sibling.reply === call.reply && sibling.entry.is_finished)
        frame.versions.apply((await this.#steps.stored(sibling)).advances ?? []);
    return this.#send(frame, record);
  }

  async #send({ call, work, signal, versions }: Frame, record?: CallRecord): Promise<Outcome> {
    signal?.throwIfAborted();
    const start = () => {
      this.#withoutEffect.delete(call.id);
      // From here on, the history shows whether a call with these arguments has succeeded.
      this.#held.delete(call.digest);
      for (const each of this.#unrecorded) if (each.digest === call.digest) this.#unrecorded.delete(each);
      return work();
    };

    try {
      return await this.#steps.run(call, record, start, this.#isGuarded(call), versions);
    } catch (error) {
      if (hadNoEffect(error)) this.#withoutEffect.add(call.id);
      const repetition = await this.#closeRepetition(call, error);
      if (repetition) return repetition;

      if (causes(error).some((cause) => cause instanceof StepError)) await this.#keepOpen(call);

      // If a resend has not settled the write, the model can do nothing more about it.
      const isResend = record?.entries.some(({ outcome }) => outcome === "unknown");
      const [unknown] = isResend ? (await this.#ledger()).unknown : [];
      if (unknown) throw (this.#fatal ??= this.#unknown(unknown));
      throw error;
    }
  }

  /** Finishes a call without a write if the job has already used its run-once slot in other words. */
  async #closeRepetition(call: Call, error: unknown): Promise<Outcome | undefined> {
    const conflict = causes(error).find((each) => each instanceof Conflict);
    const operation = conflict?.code === "fingerprint_conflict" && conflict.operation;
    if (!operation || !this.#isGuarded(call)) return undefined;

    const ledger = await this.#ledger();
    const first = ledger.writes("").find(({ entry }) => entry.operation === operation);
    if (!first) return undefined;
    const notice = new Notice(`${texts.SLOT_USED}\n- ${texts.describe(first)}`);
    this.#held.set(call.digest, call);
    return this.#steps.run(call, ledger.recordOf(call), () => notice, true, new Versions());
  }

  /** The outcome of a recorded write does not show what else an unguarded tool has done, or omitted. */
  #unguardedFailure(ledger: Ledger): OutcomeUnknown | undefined {
    for (const record of ledger.records) {
      const isWithoutEffect = this.#withoutEffect.has(record.callId) && record.entry.outcome === "not_done";
      if (record.isCutOff && !isWithoutEffect && !this.#isGuarded(record))
        return new OutcomeUnknown(
          `${this.#unknown(record.entry).message}. If "${record.tool}" writes only through a guard, ` +
            "the gateway or a run-once function, list it in `guarded` instead",
        );
    }
    return undefined;
  }

  /** After a refused second write, the first would make the call look successful to the next attempt. */
  async #keepOpen(call: Call): Promise<void> {
    const record = (await this.#ledger()).recordOf(call);
    if (record?.hasSucceeded) await this.#steps.recordFailure(record);
  }

  #isGuarded(call: ToolCall): boolean {
    return typeof this.#guarded === "boolean" ? this.#guarded : this.#guarded.has(call.tool);
  }

  #block(ledger: Ledger, entry: HistoryEntry, call: Call): Error {
    const unknown = ledger.records.find((each) => each.entries.includes(entry));
    if (!unknown || !entry.target) return (this.#fatal ??= this.#unknown(entry));

    debugJob(this.#lease, "the unknown write of %s blocks a call of %s", entry.name, call.tool);
    this.#unrecorded.delete(call);
    this.#held.set(call.digest, call);
    return new Error(texts.blocked(unknown, call.conversation));
  }

  #holdForReads(call: Call): Outcome | undefined {
    const tools = this.#reads.toRepeat(call);
    if (tools.length === 0) return undefined;
    debugJob(this.#lease, "holding a call of %s, whose conversation has read in another job", call.tool);
    this.#held.set(call.digest, call);
    return { notice: texts.reread(tools), receipts: [] };
  }

  async #hold(ledger: Ledger, call: Call): Promise<Outcome> {
    const { job } = this.#lease;
    debugJob(this.#lease, "holding a call of %s, whose conversation lacks receipts", call.tool);
    this.#held.set(call.digest, call);

    const isSeen = (each: CallRecord) => call.receipts.includes(each.receipt);
    const writes = ledger.writes(call.conversation);
    const unseen = writes.every(isSeen) ? [] : writes.slice(writes.findIndex((each) => !isSeen(each)));
    const failures = ledger
      .repeatableCalls(call.conversation)
      .sort((a, b) => Number(isSeen(a)) - Number(isSeen(b)))
      .slice(0, MAX_HOLD_FAILURES);
    const notice = texts.hold(unseen, await this.#steps.excerpts(unseen.slice(-MAX_HOLD_RESULTS)), failures);

    const receipts = [...latest(writes, call.conversation), ...failures].map((each) => each.receipt);
    // A conversation that keeps only its last results would otherwise lose its reads to the hold.
    const windows = readWindows(job, call).slice(-MAX_HOLD_WINDOWS);
    receipts.push(...windows.map((window) => readReceipt(job, call, window)));
    return { notice, receipts: [...receipts, ...this.#reads.versions(call).report(MAX_HOLD_RESOURCES)] };
  }

  async #ledger({ settle = true } = {}): Promise<Ledger> {
    let job = await this.#worker.read();
    if (settle && job.history.some((entry) => entry.outcome === "unknown")) job = await this.#worker.settle();
    return new Ledger(this.#lease.job, this.#worker.attempt, job.history);
  }

  #unknown({ name, key }: HistoryEntry): OutcomeUnknown {
    return new OutcomeUnknown(
      `the call "${name}" may have taken effect, so the job cannot write or finish; check its target, and run ` +
        `${resolveCommand(this.#lease.job, name!, "--done")}, or the same with \`--again\``,
      { key },
    );
  }

  #checkWrapped(bypassed: string[]): void {
    const stop = (problem: string) =>
      (this.#fatal ??= new StepError(
        "invalid_transition",
        `${problem}; give the agent the wrapped tools, and check that no helper rebuilds them`,
      ));
    if (this.#worker.hasStrayWrite)
      throw stop("the job cannot finish, because a write outside a step was not sent");

    for (const tool of bypassed.filter((each) => !this.reads.has(each) && !this.#delegates.has(each))) {
      const problem = `the tool "${tool}" has a result without a receipt, so the job has not recorded its call`;
      if (this.tools.has(tool)) throw stop(problem);
      warnOnce(problem, "wrap it, or list it in `reads` if it does not write");
    }
  }

  /** `bypassed` names the tools that have a successful result without a receipt in the last run. */
  async finish(
    hasEnded: boolean,
    dismiss?: (call: FailedCall) => boolean,
    bypassed: string[] = [],
  ): Promise<ToolCall[]> {
    this.check();
    this.#checkWrapped(bypassed);
    if (this.#frames.size > 0 || !hasEnded)
      throw new Unfinished(
        "the agent's run has not ended; continue it, or call `lease.pause()` if it waits for a person",
      );

    const ledger = await this.#ledger();
    const failure = this.#unguardedFailure(ledger);
    if (failure) throw failure;
    if (ledger.unknown[0]) throw this.#unknown(ledger.unknown[0]);

    const failed = [...ledger.openCalls().map(failedCallOf), ...[...this.#unrecorded].map(summaryOf)];
    // The promise of an `async` function must not dismiss every call.
    const calls = failed.filter((call) => dismiss?.(call) !== true);
    if (calls.length > 0) throw new Unfinished(unfinishedMessage(calls), calls);

    await this.#worker.finish();
    this.dismissed = failed;
    return [...this.#held.values()].map(summaryOf);
  }
}

function unfinishedMessage(calls: FailedCall[]): string {
  const problem = `the job has failed calls of ${[...new Set(calls.map(({ tool }) => tool))].sort().join(", ")}`;
  if (calls.some(({ approval }) => approval === "pending"))
    return (
      `${problem}, and one awaits approval; call \`lease.pause()\`, and after the decision assign the ` +
      "job again and have the agent repeat that call"
    );
  return (
    `${problem}; have the agent read again and redo a change that was stale, and repeat any other call ` +
    "with the same arguments, or pass `dismiss: isRefusal` if the job can do without the calls that were " +
    "definitely refused"
  );
}
