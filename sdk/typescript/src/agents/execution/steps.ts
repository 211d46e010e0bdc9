/** Runs a writing call as a step, and stores and replays its result. */
import { randomUUID } from "node:crypto";
import {
  AlreadyWritten,
  ApprovalDenied,
  ApprovalPending,
  NoEffect,
  OutcomeUnknown,
  RingfenceError,
  StepError,
  WriteRejected,
} from "../../common/errors.js";
import type { Begin } from "../../job/events.js";
import { observers } from "../../job/observer.js";
import { stepCalls } from "../../job/step.js";
import type { Worker } from "../../job/worker.js";
import type { TakenLease } from "../../lease.js";
import { debugJob } from "../../common/log.js";
import { decodeResult, encodeResult } from "../../common/values.js";
import type { HistoryEntry } from "../../common/types.js";
import { operationsByStep, rowsOf } from "./approvals.js";
import { type Call, causes, digestOf, type Outcome, Refused, shorten, shortHash } from "../common/calls.js";
import { type Failure, isOutage, REFUSING_STATUSES } from "../common/failures.js";
import { formatLabel } from "../history/label.js";
import { type CallRecord, Ledger, readWindows, writeReceipt } from "../history/ledger.js";
import { ToolRun } from "./lost-responses.js";
import { Incomplete, Parts } from "./parts.js";
import { PositionHeader } from "../../request/position-header.js";
import type { Positions } from "../conversation/positions.js";
import { RESOURCE, Writing } from "./requests.js";
import { MAX_EXCERPT_BYTES, parseStored, type Stored } from "../common/stored.js";
import * as texts from "./texts.js";
import { subjectsAt, type Versions } from "../conversation/versions.js";
import { relevantRequests, WritePositions } from "../checks/write-positions.js";

const MAX_ERROR_BYTES = 4000;
const MAX_WINDOWS = 1000;
const MAX_SUBJECTS = 4;
const UNWRITTEN = [WriteRejected, OutcomeUnknown, ApprovalPending, ApprovalDenied, Incomplete];

type Result = Omit<Outcome, "receipts">;

/** A text of the rule with which a step finishes in place of an output. */
export class Notice {
  constructor(readonly text: string) {}
}

export function hadNoEffect(error: unknown): boolean {
  return causes(error).some((each) => each instanceof NoEffect);
}

function refusalIn(error: unknown): Refused | undefined {
  return causes(error).find((each) => each instanceof Refused);
}

function failureOf(error: unknown, writing: Writing): Failure | undefined {
  const failure = writing.failed?.failure;
  if (failure && ["other", "rejected", "forbidden"].includes(failure.kind) && refusalIn(error))
    return failure.status && !isOutage(failure.status) ? { ...failure, kind: "refused" } : failure;
  const cause = causes(error).find(
    (each) => each instanceof ApprovalPending || each instanceof ApprovalDenied,
  );
  if (!cause) return failure;
  return { subjects: [], ...failure, kind: cause instanceof ApprovalPending ? "pending" : "denied" };
}

/** Classifies a call that has sent no write through the SDK's adapters. */
function unobservedFailure(
  { failure, entries, isStale }: CallRecord,
  earlier: CallRecord | undefined,
  isDeclared: boolean,
): Failure | undefined {
  const isAdopted = entries.some((each) => each.is_rejected && each.operation);
  if (isAdopted && REFUSING_STATUSES.includes(failure.status!)) return { ...failure, kind: "refused" };

  // An operation without a status may still await its approval.
  const mayPassLater = isStale || (failure.status ? isOutage(failure.status) : isAdopted);
  if (isDeclared && !mayPassLater) return { ...failure, kind: "refused" };
  // A write that was throttled, for example, is still owed.
  return earlier?.isRefused ? undefined : earlier?.label.failure;
}

export class Steps {
  readonly #secret = randomUUID();

  constructor(
    readonly worker: Worker,
    readonly lease: TakenLease,
  ) {}

  ledger(history: HistoryEntry[]): Ledger {
    return new Ledger(this.lease.job, this.worker.attempt, history);
  }

  writing(
    call: Call,
    record: CallRecord | undefined,
    versions: Versions,
    positions: WritePositions,
  ): Writing {
    // A conversation that repeats an open call can have copied arguments that build on an older read.
    const pin = record?.label.pin.length && !record.isConflict ? record.label.pin : versions.pin();
    return new Writing(call.tool, versions, pin, positions);
  }

  async positions(ledger: Ledger, call: Call, seen: Positions): Promise<WritePositions> {
    const requested = new Map<string, PositionHeader>();
    for (const [step, operation] of await operationsByStep(this.lease, relevantRequests(ledger, call, seen)))
      if (operation.read_positions) requested.set(step, PositionHeader.parse(operation.read_positions));
    return WritePositions.of(ledger, call, seen, requested, this.#secret);
  }

  async run(
    call: Call,
    record: CallRecord | undefined,
    work: () => unknown,
    isGuarded: boolean,
    writing: Writing,
    failure?: Failure,
  ): Promise<Outcome> {
    const reply = formatLabel({
      callId: call.id,
      pin: writing.pin,
      failure,
      positions: writing.positions.pin,
    });
    const begin = {
      step: record?.step ?? `${shorten(call.tool, 64)}-${shortHash(call.id, call.digest)}`,
      arguments: call.digest,
      tool: { name: call.tool, conversation: call.conversation, reply, arguments: call.arguments },
      reads: readWindows(this.lease.job, call).slice(-MAX_WINDOWS),
      unguarded: !isGuarded,
    };
    writing.isGuarded = isGuarded;
    const parts = new Parts(this.worker, begin, writing, record);

    const tool = new ToolRun(writing, () => resultOf(work, writing));
    const observedWork = async () => {
      const step = stepCalls.getStore()!;
      step.runInner = (...inner) => parts.run(step, ...inner);
      await observers.run(writing, () => tool.run(step)).finally(() => parts.join());
      parts.checkComplete();
    };
    const encode = (_: unknown, isLookedUp: boolean) =>
      this.#encode(tool.value ?? {}, writing, isLookedUp || tool.isLost || parts.isLookedUp);

    const step = await this.worker
      .callStep(begin, observedWork, { encode, noEffect: hadNoEffect })
      .catch(async (error: unknown) => {
        if (error instanceof StepError) throw error;
        const refusal = refusalIn(error);
        const isRefused = (isGuarded || refusal) && (await this.#labelFailure(call, record, error, writing));
        if (isRefused && refusal) throw new Error(texts.REFUSED + refusal.message, { cause: error });
        const reason = isRefused && writing.failed?.reason;
        const verdict = await this.#verdict(call, failureOf(error, writing));
        const text = reason
          ? texts.FORBIDDEN + shorten(reason, MAX_ERROR_BYTES)
          : this.#explain(error, writing, tool.value, verdict);
        throw text ? new Error(text, { cause: error }) : error;
      });

    const stored = parseStored(step!.text);
    const result = tool.value && !stored.is_looked_up ? tool.value : await this.#decode(stored, step!.entry);
    return { ...result, receipts: [writeReceipt(this.lease.job, step!.entry), ...(stored.advances ?? [])] };
  }

  /** Returns the text for a call that awaits approval, or was denied. */
  async #verdict(call: Call, failure?: Failure): Promise<string | undefined> {
    if (failure?.kind === "pending") return texts.PENDING;
    if (failure?.kind !== "denied") return undefined;

    // Only the approval has the whole reason. If it cannot be read, the model must still get the denial.
    try {
      const record = await this.#readRecord(call);
      const [row] = await rowsOf(this.lease, record ? [record] : []);
      return texts.denied(row?.reason);
    } catch (error) {
      if (!(error instanceof RingfenceError)) throw error;
      return texts.DENIED;
    }
  }

  async #readRecord(call: Call): Promise<CallRecord | undefined> {
    return this.ledger((await this.worker.read()).history).recordOf(call);
  }

  /** Returns the text that the model gets in place of an error. */
  #explain(error: unknown, writing: Writing, returned?: Result, verdict?: string): string | undefined {
    if (returned && !UNWRITTEN.some((kind) => error instanceof kind)) return undefined;
    if (returned && error instanceof OutcomeUnknown) return texts.UNCONFIRMED;
    if (writing.failed?.advice) return writing.failed.advice;

    if (verdict) {
      if (returned || !(error instanceof Error) || writing.failed?.isGateway === false) return verdict;
      // A program may look for this error of its own tool in order to pause.
      Reflect.set(error, "message", `${error.message}\n${verdict}`);
    }

    // The tool has handled the failure, and its text may have the service's reason.
    const start = error instanceof Incomplete ? texts.incomplete(error.message) : texts.REJECTED;
    return returned && start + this.#describe(returned.output, MAX_ERROR_BYTES);
  }

  /**
   * Stores why a call has failed, and returns whether it was refused without any effect. If the worker stops first, the
   * call is merely open.
   */
  async #labelFailure(
    call: Call,
    earlier: CallRecord | undefined,
    error: unknown,
    writing: Writing,
  ): Promise<boolean> {
    const record = await this.#readRecord(call);
    if (!record || record.entry.is_finished || record.entry.outcome !== "not_done") return false;
    const isDeclared = refusalIn(error) !== undefined && !writing.hasMetOutage;
    const failure = failureOf(error, writing) ?? unobservedFailure(record, earlier, isDeclared);
    if (!failure) return false;

    // Beginning the step again clears the cluster's own record of the rejection.
    const isStale = record.isStale && ["other", "rejected"].includes(failure.kind);
    const kind = isStale ? "stale" : failure.kind;
    const subjects = [...new Set([...failure.subjects, ...record.subjects])].slice(0, MAX_SUBJECTS);
    const toRead = failure.toRead ?? (await this.#readsBeforeAsking(record, writing));
    const reply = formatLabel({ ...record.label, failure: { ...failure, kind, subjects, toRead } });
    debugJob(this.lease, "the call %s has failed (%s, status %s)", record.step, kind, failure.status);
    await this.#recordOpen({
      step: record.step,
      arguments: call.digest,
      tool: { ...record.entry.tool!, reply },
    });
    return (kind === "refused" || kind === "forbidden") && !record.hasWritten;
  }

  async #readsBeforeAsking(record: CallRecord, { failed }: Writing): Promise<string[] | undefined> {
    if (!failed?.conflict) return undefined;
    const operation = (await operationsByStep(this.lease, [record])).get(failed.step);
    // With a summary, the guard checks the whole write before it asks, and shows the present data.
    return operation?.approval && !operation.summary
      ? failed.readsBeforeAsking(operation.resource)
      : undefined;
  }

  /** Adds a failed step for the rest of a call. It belongs to no reply, and no call has its digest. */
  recordFailure({ step, entry }: CallRecord): Promise<void> {
    const tool = { ...entry.tool!, reply: "#rest" };
    return this.#recordOpen({ step: `${step}-rest`, arguments: digestOf(step), tool });
  }

  async #recordOpen(begin: Begin): Promise<void> {
    try {
      await this.worker.callStep(begin, () => Promise.reject(new NoEffect()), { encode: String });
    } catch (error) {
      if (!(error instanceof NoEffect)) throw error;
    }
  }

  async replay(record: CallRecord): Promise<Outcome> {
    const stored = await this.stored(record);
    const result = await this.#decode(stored, record.entry);
    return { ...result, receipts: [record.receipt, ...(stored.advances ?? [])] };
  }

  /** Returns what a hold says about the result of each successful call, by step. */
  async results(writes: CallRecord[]): Promise<Map<string, string>> {
    const results = new Map<string, string>();
    for (const write of writes.filter(({ hasSucceeded }) => hasSucceeded)) {
      const stored = write.entry.is_finished ? await this.stored(write) : undefined;
      if (stored && !stored.is_looked_up) results.set(write.step, texts.returned(stored.ringfence_excerpt));
      // The service's response has the fields that the tool would remove, so the model does not get it.
      else results.set(write.step, texts.lost(await this.#resourceOf(write.entry, stored)));
    }
    return results;
  }

  /** Returns what a call has written. Only the response to a create has the ID that the server chose. */
  async #resourceOf(entry: HistoryEntry, stored?: Stored): Promise<string | undefined> {
    try {
      const headers = (await this.worker.responses([entry])).get(entry.number)?.headers;
      // Without a version, the header can name a collection, as after a create of several resources.
      if (headers?.has("Ringfence-Version") && headers.has(RESOURCE)) return headers.get(RESOURCE)!;
    } catch (error) {
      // The write is done, so a failed lookup must not fail the call.
      if (!(error instanceof RingfenceError)) throw error;
    }
    return entry.resource || stored?.resource;
  }

  /** Returns the digests of what a call has written. The history lacks the resource of a guard. */
  async subjectsOf(write: CallRecord): Promise<string[]> {
    const urls = write.entries.flatMap(({ target, resource }) =>
      resource ? [] : (target?.split(" ")[1] ?? []),
    );
    const stored = write.entry.is_finished ? await this.stored(write) : undefined;
    return [...write.subjects, ...(stored?.on ?? []), ...urls.flatMap(subjectsAt)];
  }

  async stored({ step, entry }: CallRecord): Promise<Stored> {
    const refuse = () => {
      throw new StepError("invalid_step", `the finished step "${step}" was not replayed; retry the job`);
    };
    const begin = { step, arguments: entry.arguments!, tool: entry.tool! };
    return parseStored((await this.worker.callStep(begin, refuse, { encode: refuse }))!.text);
  }

  #describe(output: unknown, limitBytes: number): string {
    try {
      const text = typeof output === "string" ? output : (JSON.stringify(output) ?? "");
      // A truncation could hide a credential from the check, so the check reads further.
      return this.worker.resultProblem(shorten(text, limitBytes + 8192)) ? "" : shorten(text, limitBytes);
    } catch {
      return "";
    }
  }

  /** Never fails, because a step without a stored result could run again. */
  #encode({ output, notice }: Result, { advances, written, latest }: Writing, isLookedUp: boolean): string {
    const stored: Stored = {
      ringfence_excerpt: "",
      advances,
      resource: latest?.resource,
      is_looked_up: isLookedUp,
      on: written,
    };
    // The tool's own text would make the model repeat a write that is done.
    if (isLookedUp) return JSON.stringify(stored);

    stored.ringfence_excerpt = this.#describe(output, MAX_EXCERPT_BYTES);
    try {
      const text = JSON.stringify({ ...stored, value: encodeResult(output).body });
      if (!notice && !this.worker.resultProblem(text)) return text;
    } catch {
      // The excerpt stands for the value.
    }
    return JSON.stringify(stored);
  }

  async #decode(stored: Stored, entry: HistoryEntry): Promise<Result> {
    if (stored.is_looked_up) return { notice: texts.lookedUp(await this.#resourceOf(entry, stored)) };
    return "value" in stored
      ? { output: decodeResult(stored.value) }
      : withoutResult(stored.ringfence_excerpt);
  }
}

async function resultOf(work: () => unknown, writing: Writing): Promise<Result> {
  try {
    const output = await work();
    return output instanceof Notice ? { notice: output.text } : { output };
  } catch (error) {
    if (!(error instanceof AlreadyWritten && writing.isGuarded)) throw error;
    if (error.written) writing.latest?.noteEarlierSend(error.written);
    return withoutResult();
  }
}

function withoutResult(excerpt?: string): Result {
  return { notice: excerpt ? `${texts.NO_RESULT} The result began with: ${excerpt}` : texts.NO_RESULT };
}
