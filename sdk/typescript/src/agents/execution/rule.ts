/**
 * The rule: a tool call may write only if its conversation has seen the job's latest writes.
 *
 * This module reads the history, and carries out what decisions.ts and finishing.ts decide.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { Conflict, InvalidRequest, LeaseLost, StepError, warnOnce, WriteLost } from "../../common/errors.js";
import type { Worker } from "../../job/worker.js";
import type { TakenLease } from "../../lease.js";
import { debugJob } from "../../common/log.js";
import { rejectUnknown } from "../../common/options.js";
import { rowsOf, withoutUnapprovedReplacements } from "./approvals.js";
import {
  type Call,
  callOf,
  type CallRequest,
  causes,
  type FailedCall,
  type Outcome,
  type ToolCall,
  type UnappliedCall,
  Unfinished,
} from "../common/calls.js";
import {
  AttemptState,
  decideWrite,
  type Guarded,
  isGuarded,
  unguardedFailure,
  unknownWrite,
} from "../checks/decisions.js";
import { Finishing } from "../checks/finishing.js";
import { Holds } from "./holds.js";
import { type CallRecord, latest, type Ledger } from "../history/ledger.js";
import { Positions } from "../conversation/positions.js";
import { Reads } from "./reads.js";
import { TOLD } from "../common/receipts.js";
import type { Writing } from "./requests.js";
import { hadNoEffect, Notice, Steps } from "./steps.js";
import * as texts from "./texts.js";
import { Turns } from "../common/turns.js";
import { undoneWork } from "../history/undone.js";
import { Versions } from "../conversation/versions.js";
import { WritePositions } from "../checks/write-positions.js";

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
   * Lets the job finish without a call that was refused or denied, or that the model has given up. It cannot be turned
   * off. Default: true.
   */
  allowUnapplied?: true;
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
  readonly #guarded: Guarded;
  readonly #lease: TakenLease;
  readonly #worker: Worker;
  readonly #steps: Steps;
  readonly #reads: Reads;
  readonly #holds: Holds;
  readonly #finishing: Finishing;
  readonly #state = new AttemptState();
  readonly #turns = new Turns();
  readonly #frames = new Set<Frame>();
  #fatal?: Error;

  constructor(
    lease: TakenLease,
    { reads, delegates, guarded = false, allowUnapplied = true, ...rest }: AgentJobOptions,
  ) {
    rejectUnknown(rest);
    if (!allowUnapplied)
      throw new InvalidRequest(
        "invalid_field",
        "`allowUnapplied` cannot be false; remove it, and handle the calls that `finish` returns, which were not applied",
      );

    this.reads = new Set(reads);
    this.#delegates = new Set(delegates);
    this.#guarded = typeof guarded === "boolean" ? guarded : [...new Set(guarded)];
    this.#lease = lease;
    this.#worker = lease.worker;
    this.#reads = new Reads(this.#worker, lease.job, this.#turns, this.reads);
    this.#steps = new Steps(this.#worker, lease);
    this.#holds = new Holds(lease, this.#steps, this.#reads);
    this.#finishing = new Finishing(this.#state, this.#reads.conflicts);

    if (this.#worker.finishRefusal)
      throw new StepError(
        "invalid_step",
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
    this.#lease.checkHeld();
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
          "invalid_step",
          `the tool "${parent.call.tool}" runs an agent; list it in \`delegates\``,
        );

      const outcome = this.#carryPositions(frame, await frames.run(frame, () => this.#dispatch(frame)));
      for (const receipt of [...request.receipts, ...outcome.receipts]) {
        parent?.receipts.add(receipt);
        if (receipt.startsWith(TOLD)) this.#state.told.add(receipt);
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
    const [isRead, isDelegation] = [this.reads.has(call.tool), this.#delegates.has(call.tool)];
    if (!isRead && !isDelegation) this.#state.waiting.add(call);

    const readLedger = () => this.#ledger({ settle: false });
    let outcome = await this.#holds.notice(call, readLedger);
    if (outcome && !isRead) this.#state.noteHeld(call);

    if (isRead) outcome ??= await this.#reads.run(call, frame.versions, frame.work);
    else if (isDelegation) outcome ??= await this.#delegate(frame);
    else outcome ??= await this.#turns.take(() => this.#write(frame));
    this.#state.waiting.delete(call);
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

    this.#state.held.delete(call.digest);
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
    const decision = decideWrite(ledger, call, this.#guarded, this.#state);
    if (decision instanceof Error) throw (this.#fatal ??= decision);

    const { action, record } = decision;
    if (action === "hold") return this.#hold(ledger, call);
    if (action === "block") throw this.#block(record, call);
    if (action === "replay") {
      debugJob(this.#lease, "replaying the call %s", record.step);
      return this.#steps.replay(record);
    }
    const hold = this.#holdForReads(call);
    if (hold) return hold;

    // The conversation does not have the receipts of this reply's earlier calls yet.
    for (const sibling of ledger.writes(call.conversation)) {
      if (sibling.reply !== call.reply || !sibling.entry.is_finished) continue;
      const { advances = [] } = await this.#steps.stored(sibling);
      frame.versions.apply(advances);
      frame.positions.apply(advances);
    }

    const { conflicts } = this.#reads;
    if (record && conflicts.lacksRead(record, frame.positions)) {
      debugJob(this.#lease, "holding the call %s, whose conflict was not read again", record.step);
      this.#state.noteHeld(call);
      return { notice: texts.READ_BEFORE_ASKING, receipts: [] };
    }

    const positions = await this.#steps.positions(ledger, call, frame.positions);
    const outcome = await this.#send(
      frame,
      this.#steps.writing(call, record, frame.versions, positions),
      record,
    );
    // A conversation can begin with a create. Only a repetition can get the old position of a replay.
    if (!record && !positions.pin) conflicts.noteNew(frame.positions);
    return outcome;
  }

  async #send({ call, work, signal }: Frame, writing: Writing, record?: CallRecord): Promise<Outcome> {
    signal?.throwIfAborted();
    const start = () => {
      this.#state.noteStart(call);
      return work();
    };

    try {
      return await this.#steps.run(call, record, start, isGuarded(this.#guarded, call), writing);
    } catch (error) {
      if (hadNoEffect(error)) this.#state.withoutEffect.add(call.id);
      const repetition = await this.#closeRepetition(call, error);
      if (repetition) return repetition;

      if (causes(error).some((cause) => cause instanceof StepError)) await this.#keepOpen(call);

      // If a resend has not settled the write, the model can do nothing more about it.
      const isRepetition = record?.entries.some(({ outcome }) => outcome === "unknown");
      const ledger = isRepetition || writing.isRejectedByGuard ? await this.#ledger() : undefined;
      if (ledger?.unknown[0]) throw (this.#fatal ??= unknownWrite(ledger, ledger.unknown[0], this.#state));
      await this.#noteConflicts(call, writing);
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
    if (!operation || !isGuarded(this.#guarded, call)) return undefined;

    const ledger = await this.#ledger();
    const first = ledger.writes("").find(({ entry }) => entry.operation === operation);
    if (!first) return undefined;
    const notice = new Notice(`${texts.SLOT_USED}\n- ${texts.describe(first)}`);
    this.#state.noteHeld(call);
    const positions = new WritePositions(new Positions(this.#lease.job));
    const writing = this.#steps.writing(call, undefined, new Versions(), positions);
    return this.#steps.run(call, ledger.recordOf(call), () => notice, true, writing, {
      kind: "slot_used",
      subjects: [],
    });
  }

  /** After a refused second write, the first would make the call look successful to the next attempt. */
  async #keepOpen(call: Call): Promise<void> {
    const record = (await this.#ledger()).recordOf(call);
    if (record?.hasSucceeded) await this.#steps.recordFailure(record);
  }

  #block(unknown: CallRecord, call: Call): Error {
    debugJob(this.#lease, "the unknown write of %s blocks a call of %s", unknown.step, call.tool);
    this.#state.waiting.delete(call);
    this.#state.noteHeld(call);
    return new Error(texts.blocked(unknown, call.conversation));
  }

  #holdForReads(call: Call): Outcome | undefined {
    const tools = this.#reads.toRepeat(call);
    if (tools.length === 0) return undefined;
    debugJob(this.#lease, "holding a call of %s, whose conversation has read in another job", call.tool);
    this.#state.noteHeld(call);
    return { notice: texts.reread(tools), receipts: [] };
  }

  #hold(ledger: Ledger, call: Call): Promise<Outcome> {
    this.#state.noteHeld(call);
    return this.#holds.hold(ledger, call);
  }

  async #ledger({ settle = true } = {}): Promise<Ledger> {
    let job = await this.#worker.read();
    if (settle && job.history.some((entry) => entry.outcome === "unknown")) job = await this.#worker.settle();
    const ledger = this.#steps.ledger(job.history);
    this.#state.noteUnknown(ledger);
    this.#reads.conflicts.noteEarlier(ledger);
    return ledger;
  }

  #checkWrapped(bypassed: string[]): void {
    const stop = (problem: string) =>
      (this.#fatal ??= new StepError(
        "invalid_step",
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
    dismiss?: (call: FailedCall) => boolean | PromiseLike<boolean>,
    bypassed: string[] = [],
  ): Promise<UnappliedCall[]> {
    this.check();
    this.#checkWrapped(bypassed);
    if (this.#frames.size > 0 || !hasEnded)
      throw new Unfinished(
        "the agent's run has not ended; continue it, or call `lease.pause()` if it waits for a person",
      );

    const ledger = await this.#ledger();
    const failure = unguardedFailure(ledger, this.#guarded, this.#state);
    if (failure) throw failure;
    if (ledger.unknown[0]) throw unknownWrite(ledger, ledger.unknown[0], this.#state);

    const rows = await rowsOf(this.#lease, ledger.openCalls());
    const accepted = new Set<string>();
    for (const call of this.#finishing.check(ledger, rows, () => true))
      if ((await dismiss?.(call)) === true) accepted.add(JSON.stringify(call));
    const dismissed = this.#finishing.check(ledger, rows, (call) => accepted.has(JSON.stringify(call)));

    const unapplied = await this.#finishing.unapplied(ledger, rows, (each) => this.#steps.subjectsOf(each));
    const owed = await withoutUnapprovedReplacements(this.#lease, ledger, rows, unapplied);

    await this.#worker.finish({ withdraw: true, ...undoneWork(owed, (call) => this.#isPrivate(call)) });
    this.dismissed = dismissed;
    return unapplied;
  }

  #isPrivate(call: ToolCall): boolean {
    // A delegation is no step, and its arguments are a part of the conversation, which is never stored.
    return this.#delegates.has(call.tool) || this.#worker.resultProblem(call.arguments) !== undefined;
  }
}
