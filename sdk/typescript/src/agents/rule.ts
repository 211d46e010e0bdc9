/** The rule: a tool call may write only if its conversation has seen the job's latest writes. */
import { AsyncLocalStorage } from "node:async_hooks";
import { Conflict, LeaseLost, OutcomeUnknown, StepError, warnOnce, WriteLost } from "../common/errors.js";
import { resolveCommand } from "../job/advice.js";
import type { Worker } from "../job/worker.js";
import type { TakenLease } from "../lease.js";
import { debugJob } from "../common/log.js";
import { rejectUnknown } from "../common/options.js";
import type { HistoryEntry } from "../common/types.js";
import { rowsOf } from "./approvals.js";
import {
  type Call,
  callOf,
  type CallRequest,
  causes,
  type FailedCall,
  type Outcome,
  summaryOf,
  type ToolCall,
  type UnappliedCall,
  Unfinished,
} from "./calls.js";
import { failedCall, unappliedCalls, unfinished, unsentCall } from "./finishing.js";
import { Holds } from "./holds.js";
import { type CallRecord, latest, Ledger } from "./ledger.js";
import { Positions } from "./positions.js";
import { Reads } from "./reads.js";
import { TOLD } from "./receipts.js";
import type { Writing } from "./requests.js";
import { hadNoEffect, Notice, Steps } from "./steps.js";
import { blocks } from "./table.js";
import * as texts from "./texts.js";
import { Turns } from "./turns.js";
import { Versions } from "./versions.js";
import { WritePositions } from "./write-positions.js";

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
  /**
   * Whether the job can finish without a call that was refused or denied, or that the model has given up. Pass the calls
   * that `finish` then returns on to a person. Default: false.
   */
  allowUnapplied?: boolean;
}

/** A call in progress, with the receipts that its sub-agent has seen. */
interface Frame {
  rule: Rule;
  call: Call;
  work: () => unknown;
  signal?: AbortSignal;
  versions: Versions;
  positions: Positions;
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
  readonly #allowsUnapplied: boolean;
  readonly #lease: TakenLease;
  readonly #worker: Worker;
  readonly #steps: Steps;
  readonly #reads: Reads;
  readonly #holds: Holds;
  readonly #turns = new Turns();
  /** The receipts for the states of calls that this attempt's conversations have, or were given. */
  readonly #told = new Set<string>();
  readonly #frames = new Set<Frame>();
  readonly #held = new Map<string, Call>();
  /** The writing calls without an outcome. One that is aborted while it waits is in no history. */
  readonly #unrecorded = new Set<Call>();
  readonly #withoutEffect = new Set<string>();
  /** The writes of earlier attempts that this one's lookups have not settled. */
  readonly #leftUnknown = new Set<number>();
  #fatal?: Error;

  constructor(
    lease: TakenLease,
    { reads, delegates, guarded = false, allowUnapplied = false, ...rest }: AgentJobOptions,
  ) {
    rejectUnknown(rest);
    this.reads = new Set(reads);
    this.#delegates = new Set(delegates);
    this.#guarded = typeof guarded === "boolean" ? guarded : new Set(guarded);
    this.#allowsUnapplied = allowUnapplied;
    this.#lease = lease;
    this.#worker = lease.strictWorker("AgentJob");
    this.#steps = new Steps(this.#worker, lease, allowUnapplied);
    this.#reads = new Reads(this.#worker, lease.job, this.#turns, this.reads);
    this.#holds = new Holds(lease, this.#steps, this.#reads);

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
    const positions = this.#reads.positions(call, parent?.positions);
    const frame: Frame = {
      rule: this,
      call,
      work,
      signal,
      versions,
      positions,
      receipts: new Set(),
      results: [],
    };
    this.#frames.add(frame);
    try {
      this.check();
      if (parent && !this.#delegates.has(parent.call.tool))
        throw new StepError(
          "invalid_transition",
          `the tool "${parent.call.tool}" runs an agent; list it in \`delegates\``,
        );

      const outcome = this.#carryPositions(frame, await frames.run(frame, () => this.#dispatch(frame)));
      for (const receipt of [...request.receipts, ...outcome.receipts]) {
        parent?.receipts.add(receipt);
        if (receipt.startsWith(TOLD)) this.#told.add(receipt);
      }
      parent?.results.push(...outcome.receipts);
      return outcome;
    } catch (error) {
      const errors = [...causes(error), ...causes(this.#lease.signal.reason)];
      this.#fatal ??= errors.find((each) => FATAL.some((kind) => each instanceof kind));
      throw error;
    } finally {
      this.#reads.retain(positions);
      this.#frames.delete(frame);
    }
  }

  /** Repeats the oldest positions in each result, so that they outlast trimming and a checkpoint. */
  #carryPositions({ positions }: Frame, outcome: Outcome): Outcome {
    positions.apply(outcome.receipts);
    const own = new Positions(this.#lease.job, outcome.receipts).carried();
    const carried = positions.carried().filter((each) => !own.includes(each));
    return { ...outcome, receipts: [...outcome.receipts, ...carried] };
  }

  async #dispatch(frame: Frame): Promise<Outcome> {
    const { call } = frame;
    const isRead = this.reads.has(call.tool);
    if (this.#allowsUnapplied) {
      if (!isRead && !this.#delegates.has(call.tool)) this.#unrecorded.add(call);
      const notice = await this.#holds.notice(call, () => this.#ledger({ settle: false }));
      if (notice) {
        this.#unrecorded.delete(call);
        if (!isRead) this.#held.set(call.digest, call);
        return notice;
      }
    }

    if (isRead) return this.#reads.run(call, frame.versions, frame.work);
    if (this.#delegates.has(call.tool)) return this.#delegate(frame);

    this.#unrecorded.add(call);
    const outcome = await this.#turns.take(() => this.#write(frame));
    this.#unrecorded.delete(call);
    return outcome;
  }

  async #delegate({ call, work, versions, positions, receipts, results }: Frame): Promise<Outcome> {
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
    positions.apply(new Positions(this.#lease.job, receipts).carried());
    // Without a job's name, this omits the positions that the sub-agent has only carried.
    reads.push(...new Positions("", receipts).report());
    return { output, receipts: [...written, ...reads, ...results.filter((each) => each.startsWith(TOLD))] };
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
    for (const sibling of ledger.writes(call.conversation)) {
      if (sibling.reply !== call.reply || !sibling.entry.is_finished) continue;
      const { advances = [] } = await this.#steps.stored(sibling);
      frame.versions.apply(advances);
      frame.positions.apply(advances);
    }

    const positions = await this.#steps.positions(ledger, call, frame.positions);
    return this.#send(frame, this.#steps.writing(call, record, frame.versions, positions), record);
  }

  async #send({ call, work, signal }: Frame, writing: Writing, record?: CallRecord): Promise<Outcome> {
    signal?.throwIfAborted();
    const start = () => {
      this.#withoutEffect.delete(call.id);
      // From here on, the history shows whether a call with these arguments has succeeded.
      this.#held.delete(call.digest);
      for (const each of this.#unrecorded) if (each.digest === call.digest) this.#unrecorded.delete(each);
      return work();
    };

    try {
      return await this.#steps.run(call, record, start, this.#isGuarded(call), writing);
    } catch (error) {
      if (hadNoEffect(error)) this.#withoutEffect.add(call.id);
      const repetition = await this.#closeRepetition(call, error);
      if (repetition) return repetition;

      if (causes(error).some((cause) => cause instanceof StepError)) await this.#keepOpen(call);

      // If a resend has not settled the write, the model can do nothing more about it.
      const isRepetition = record?.entries.some(({ outcome }) => outcome === "unknown");
      const [unknown] = isRepetition || writing.isRejectedByGuard ? (await this.#ledger()).unknown : [];
      if (unknown) throw (this.#fatal ??= this.#unknown(unknown));
      if (this.#allowsUnapplied || writing.failed?.conflict) await this.#noteConflicts(call, writing);
      throw error;
    }
  }

  async #noteConflicts(call: Call, { failed, positions }: Writing): Promise<void> {
    const ledger = await this.#ledger({ settle: false });
    this.#reads.conflicts.noteOpen(ledger);
    const record = ledger.recordOf(call);
    if (record && failed?.conflict)
      this.#reads.conflicts.notePositions(record, failed.conflict, positions.seen);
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
    const positions = new WritePositions(new Positions(this.#lease.job));
    const writing = this.#steps.writing(call, undefined, new Versions(), positions);
    return this.#steps.run(call, ledger.recordOf(call), () => notice, true, writing, {
      kind: "slot_used",
      subjects: [],
    });
  }

  /** The outcome of a recorded write does not show what else an unguarded tool has done, or omitted. */
  #unguardedFailure(ledger: Ledger): OutcomeUnknown | undefined {
    for (const record of ledger.records) {
      const isWithoutEffect = this.#withoutEffect.has(record.callId) && record.entry.outcome === "not_done";
      if (record.isCutOff && !isWithoutEffect && !this.#isGuarded(record))
        return new OutcomeUnknown(
          `${this.#needsPerson(record.entry).message}. If "${record.tool}" writes only through a guard, ` +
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

  #hold(ledger: Ledger, call: Call): Promise<Outcome> {
    this.#held.set(call.digest, call);
    return this.#holds.hold(ledger, call);
  }

  async #ledger({ settle = true } = {}): Promise<Ledger> {
    let job = await this.#worker.read();
    if (settle && job.history.some((entry) => entry.outcome === "unknown")) job = await this.#worker.settle();
    const ledger = new Ledger(this.#lease.job, this.#worker.attempt, job.history, this.#allowsUnapplied);
    for (const entry of ledger.unknown)
      if (entry.attempt < ledger.attempt) this.#leftUnknown.add(entry.number);
    this.#reads.conflicts.noteEarlier(ledger);
    return ledger;
  }

  #unknown(entry: HistoryEntry): OutcomeUnknown {
    // A guard can rule out a late copy only once a takeover has fenced the attempt that sent it.
    if (!entry.target || entry.operation || this.#leftUnknown.has(entry.number))
      return this.#needsPerson(entry);
    return new OutcomeUnknown(
      `the call "${entry.name}" may have taken effect, so this attempt cannot write or finish; ` +
        "retry the job, whose next attempt finds that out",
      { key: entry.key },
    );
  }

  #needsPerson({ name, key }: HistoryEntry): OutcomeUnknown {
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
  ): Promise<(ToolCall | UnappliedCall)[]> {
    this.check();
    this.#checkWrapped(bypassed);
    if (this.#frames.size > 0 || !hasEnded)
      throw new Unfinished(
        "the agent's run has not ended; continue it, or call `lease.pause()` if it waits for a person",
      );

    let ledger = await this.#ledger();
    const failure = this.#unguardedFailure(ledger);
    if (failure) throw failure;
    if (ledger.unknown[0]) throw this.#unknown(ledger.unknown[0]);

    ledger = await this.#reopenUnread(ledger);
    const rows = await rowsOf(this.#lease, ledger.openCalls());
    const { conflicts } = this.#reads;
    // A run has ended only after a reply without tool calls, so the model has replied to every result.
    const answered = new Set([...this.#told, ...conflicts.reread]);
    // A gateway checks no positions, so its admission of a later write does not show such a read.
    const blocking = rows.filter(
      (each) => !this.#allowsUnapplied || conflicts.awaitsRead(each.record) || blocks(each, ledger, answered),
    );
    const failed = [
      ...blocking.map((each) => failedCall(each, ledger)),
      ...[...this.#unrecorded].map(summaryOf),
    ];

    // The promise of an `async` function must not dismiss every call.
    const verdicts = failed.map((call) => dismiss?.(call) !== true);
    const isKept = (_: unknown, at: number) => verdicts[at];
    if (verdicts.includes(true)) throw unfinished(failed.filter(isKept), blocking.filter(isKept), ledger);

    const unapplied = this.#allowsUnapplied
      ? [...(await unappliedCalls(this.#steps, ledger, rows)), ...this.#unsent(ledger)]
      : [...this.#held.values()].map(summaryOf);
    this.#worker.shouldWithdraw = this.#allowsUnapplied;
    await this.#worker.finish();
    this.dismissed = failed;
    return unapplied;
  }

  /** Without `allowUnapplied`, a write to the same URL closes a conflict, even one on other rows. */
  async #reopenUnread(ledger: Ledger): Promise<Ledger> {
    const unread = ledger.records.filter((each) => this.#reads.conflicts.awaitsRead(each));
    const closed = unread.filter((each) => !ledger.openCalls().includes(each));
    if (this.#allowsUnapplied || closed.length === 0) return ledger;
    for (const record of closed) await this.#steps.reopen(record);
    return this.#ledger();
  }

  /** A held call with the arguments of a recorded one is that call, and shares its state. */
  #unsent(ledger: Ledger): UnappliedCall[] {
    const calls = new Map([...this.#held].map(([digest, call]) => [digest, unsentCall(call)]));
    for (const call of this.#unrecorded) calls.set(call.digest, unsentCall(call, "failed"));
    for (const { entry } of ledger.records) calls.delete(entry.arguments!);

    const ended = ledger.records.filter((each) => each.hasSucceeded && each.failure.kind === "slot_used");
    return [...ended.map((each) => unsentCall(each)), ...calls.values()];
  }
}
