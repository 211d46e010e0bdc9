/** The rule: a tool call may write only if its conversation has seen the job's latest writes. */
import { AsyncLocalStorage } from "node:async_hooks";
import { Conflict, LeaseLost, OutcomeUnknown, StepError, WriteLost } from "../errors.js";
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
  type Outcome,
  summaryOf,
  type ToolCall,
  Unfinished,
} from "./calls.js";
import { type CallRecord, latest, Ledger, readReceipt, readWindows } from "./ledger.js";
import { causes, hadNoEffect, Notice, Steps } from "./steps.js";
import * as texts from "./texts.js";
import { Turns } from "./turns.js";

const MAX_HOLD_FAILURES = 10;
const MAX_HOLD_RESULTS = 20;
const MAX_HOLD_WINDOWS = 20;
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
  receipts: Set<string>;
}

const frames = new AsyncLocalStorage<Frame>();

/** The tool calls of one attempt at a job. */
export class Rule {
  readonly reads: Set<string>;
  readonly #delegates: Set<string>;
  readonly #guarded: boolean | Set<string>;
  readonly #lease: TakenLease;
  readonly #worker: Worker;
  readonly #steps: Steps;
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
    this.#steps = new Steps(this.#worker, lease.job);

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
    const frame: Frame = {
      rule: this,
      call: callOf(request, parent?.call),
      work,
      signal,
      receipts: new Set(),
    };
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
    if (this.reads.has(call.tool)) return this.#read(frame);
    if (this.#delegates.has(call.tool)) return this.#delegate(frame);

    this.#unrecorded.add(call);
    const outcome = await this.#turns.take(() => this.#write(frame));
    this.#unrecorded.delete(call);
    return outcome;
  }

  async #read({ call, work }: Frame): Promise<Outcome> {
    const { output, receipt, peers } = await this.#turns.take(async ({ peers }) => {
      const start = await this.#worker.mark();
      const output = await work();
      return {
        output,
        peers,
        receipt: readReceipt(this.#lease.job, call, [start, await this.#worker.mark()]),
      };
    }, call.reply);

    // The window also covers the reads of overlapping calls, which the model sees only if those succeed.
    const successes = await Promise.all(peers.map((peer) => peer.hasSucceeded));
    return { output, receipts: successes.includes(false) ? [] : [receipt] };
  }

  async #delegate({ call, work, receipts }: Frame): Promise<Outcome> {
    // A sub-agent needs only its own receipts, so it would repeat a write that another agent has made.
    const hold = await this.#turns.take(async () => {
      const ledger = await this.#ledger();
      return ledger.hasSeenWrites(call, { isDelegation: true }) ? undefined : this.#hold(ledger, call);
    });
    if (hold) return hold;

    this.#held.delete(call.digest);
    const output = await work();
    this.check();

    const conversation = `${call.conversation}${call.tool}/`;
    const writes = (await this.#ledger({ settle: false })).writes(conversation);
    const hasSeen = latest(writes, conversation).every((each) => receipts.has(each.receipt));
    return { output, receipts: hasSeen ? latest(writes, call.conversation).map((each) => each.receipt) : [] };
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
      const isResend = entry === record?.entry && entry.target;
      if (!isResend) throw this.#block(ledger, entry, call);
    }

    if (!ledger.hasSeenWrites(call) || (!record && ledger.rewordsUnseenFailure(call)))
      return this.#hold(ledger, call);
    return this.#send(frame, record);
  }

  async #send({ call, work, signal }: Frame, record?: CallRecord): Promise<Outcome> {
    signal?.throwIfAborted();
    const start = () => {
      this.#withoutEffect.delete(call.id);
      // From here on, the history shows whether a call with these arguments has succeeded.
      this.#held.delete(call.digest);
      for (const each of this.#unrecorded) if (each.digest === call.digest) this.#unrecorded.delete(each);
      return work();
    };

    try {
      return await this.#steps.run(call, record, start, this.#isGuarded(call));
    } catch (error) {
      if (hadNoEffect(error)) this.#withoutEffect.add(call.id);
      const repetition = await this.#closeRepetition(call, error);
      if (repetition) return repetition;

      if (causes(error).some((cause) => cause instanceof StepError)) await this.#keepOpen(call);

      // If a resend has not settled the write, the model can do nothing more about it.
      const [unknown] = record?.entry.outcome === "unknown" ? (await this.#ledger()).unknown : [];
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
    return this.#steps.run(call, ledger.recordOf(call), () => notice, true);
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
    const unknown = ledger.records.find((each) => each.entry === entry);
    if (!unknown || !entry.target) return (this.#fatal ??= this.#unknown(entry));

    debugJob(this.#lease, "the unknown write of %s blocks a call of %s", entry.name, call.tool);
    this.#unrecorded.delete(call);
    this.#held.set(call.digest, call);
    return new Error(texts.blocked(unknown, call.conversation));
  }

  async #hold(ledger: Ledger, call: Call): Promise<Outcome> {
    const { job } = this.#lease;
    debugJob(this.#lease, "holding a call of %s, whose conversation lacks receipts", call.tool);
    this.#held.set(call.digest, call);

    const isSeen = (each: CallRecord) => call.receipts.has(each.receipt);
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
    return { notice, receipts: [...receipts, ...windows.map((window) => readReceipt(job, call, window))] };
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

  async finish(hasEnded: boolean, dismiss?: (call: ToolCall) => boolean): Promise<ToolCall[]> {
    this.check();
    if (this.#frames.size > 0 || !hasEnded)
      throw new Unfinished(
        "the agent's run has not ended; continue it, or call `lease.pause()` if it waits for a person",
      );

    const ledger = await this.#ledger();
    const failure = this.#unguardedFailure(ledger);
    if (failure) throw failure;
    if (ledger.unknown[0]) throw this.#unknown(ledger.unknown[0]);

    // The promise of an `async` function must not dismiss every call.
    const calls = [...ledger.openCalls(), ...this.#unrecorded]
      .map(summaryOf)
      .filter((call) => dismiss?.(call) !== true);
    if (calls.length > 0)
      throw new Unfinished(
        `the job has failed calls of ${[...new Set(calls.map(({ tool }) => tool))].sort().join(", ")}; have the ` +
          "agent read again and redo a change that was stale, and repeat any other call with the same " +
          "arguments, or pass `dismiss` if the job can do without them",
        calls,
      );

    await this.#worker.finish();
    return [...this.#held.values()].map(summaryOf);
  }
}
