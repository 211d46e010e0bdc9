/** A job's history as its writing calls, and what a conversation has seen of them. This module does no I/O. */
import type { HistoryEntry } from "../../common/types.js";
import { type Call, type FailedCall, shortHash, summaryOf, type ToolCall } from "../common/calls.js";
import { type Failure, isFinal } from "../common/failures.js";
import { type Label, parseLabel } from "./label.js";
import { tag } from "../conversation/versions.js";

type Window = [start: number, end: number];

export function writeReceipt(job: string, entry: HistoryEntry, parts: HistoryEntry[] = []): string {
  const progress = entry.is_finished ? [] : parts.map(({ outcome }) => outcome);
  // The order changes when a step runs again, so that an earlier receipt does not cover the new write.
  return `w${shortHash(job, entry.name, entry.order, entry.outcome, ...progress)}`;
}

export function hasWritten({ resolution, outcome }: HistoryEntry): boolean {
  // A failed MCP tool or SSH command may have done part of its work.
  return resolution ? resolution === "done" : outcome === "done" || outcome === "failed";
}

export function readReceipt(job: string, call: Call, window: Window): string {
  return `r${shortHash(job, call.conversation)}-${window.join("-")}`;
}

/** Returns the windows of the reads in the call's own conversation, oldest first. */
export function readWindows(job: string, call: Call): Window[] {
  const prefix = `r${shortHash(job, call.conversation)}-`;
  return [...new Set(call.receipts)]
    .filter((receipt) => receipt.startsWith(prefix))
    .map((receipt) => receipt.split("-").slice(1).map(Number) as Window)
    .sort((a, b) => a[0] - b[0]);
}

/** The step of a writing call, with the ID of the call that last ran it. */
export interface CallRecord extends ToolCall {
  entry: HistoryEntry;
  step: string;
  callId: string;
  reply: string;
  order: number;
  receipt: string;
  hasWritten: boolean;
  hasSucceeded: boolean;
  /** Whether the call has attempted a recorded write, and has then failed or crashed. */
  isCutOff: boolean;
  label: Label;
  /** The steps that the tool has named. */
  parts: Map<string, HistoryEntry>;
  entries: HistoryEntry[];
  failure: Failure;
  isStale: boolean;
  isConflict: boolean;
  isRefused: boolean;
  /** Whether the call can run again without repeating a write. Its named steps are replayed. */
  mayContinue: boolean;
  /** Digests of what the call has tried to write. */
  subjects: string[];
}

function recordOf(job: string, entry: HistoryEntry, parts: HistoryEntry[]): CallRecord {
  const { name, reply, ...call } = entry.tool!;
  const [step, label, entries] = [entry.name!, parseLabel(reply), [...parts, entry]];
  const hasAttempted = Boolean(entry.target || entry.is_stale || entry.is_rejected);
  const status = entries.find((each) => each.status && each.outcome !== "done")?.status ?? undefined;
  const failure = label.failure ?? { kind: "other", status, subjects: [] };
  const targets = entries.map((each) => each.resource ?? each.target).filter(Boolean);
  const isStale = failure.kind === "stale" || entries.some((each) => each.is_stale);
  return {
    ...call,
    tool: name,
    entry,
    step,
    callId: label.callId,
    reply: reply.split("#")[0]!,
    order: entry.order ?? 0,
    receipt: writeReceipt(job, entry, parts),
    hasWritten: entries.some(hasWritten),
    hasSucceeded: entry.is_finished
      ? entries.every(({ outcome }) => outcome !== "lost")
      : entry.outcome === "done" && !entry.is_rejected && !entry.resolution && parts.length === 0,
    isCutOff: hasAttempted && !entry.is_finished && !entry.resolution,
    label,
    parts: new Map(parts.map((part) => [part.name!.slice(step.length + 1), part])),
    entries,
    failure,
    isStale,
    isConflict: isStale || failure.kind === "unread",
    isRefused: isFinal(failure) && entries.every(({ outcome }) => outcome === "not_done"),
    mayContinue: !hasWritten(entry) || (parts.length > 0 && !entry.is_finished),
    subjects: [...failure.subjects, ...targets.map((each) => tag(each))],
  };
}

export function failedCallOf(record: CallRecord, state: string): FailedCall {
  const approval = state === "pending" || state === "denied" ? state : undefined;
  return { ...summaryOf(record), status: record.failure.status, approval };
}

/** Returns whether a call is a later success with the same arguments. */
function repeats(later: CallRecord, failed: CallRecord): boolean {
  const isEqual = later.hasSucceeded && later.entry.arguments === failed.entry.arguments;
  // A half-done call is completed only by its own steps.
  const hasStepsLeft = failed.parts.size > 0 && failed.hasWritten && failed.mayContinue;
  return later.order > failed.order && isEqual && !hasStepsLeft;
}

/** The writing calls of a job, in the order in which they last ran. A conversation includes its sub-agents. */
export class Ledger {
  readonly records: CallRecord[];
  readonly unknown: HistoryEntry[];

  constructor(
    readonly job: string,
    readonly attempt: number,
    private readonly history: HistoryEntry[],
  ) {
    this.unknown = history.filter((entry) => entry.outcome === "unknown" && !entry.resolution);

    const ordered = history.filter((entry) => entry.tool).sort((a, b) => (a.order ?? 0) - (b.order ?? 0));
    // A step gets a further entry when a rejection has spent its key.
    const current = new Map(ordered.map((entry) => [entry.name, entry]));

    const [calls, parts] = [[] as HistoryEntry[], new Map<string, HistoryEntry[]>()];
    for (const entry of ordered.filter((each) => current.get(each.name) === each)) {
      const { partOf } = parseLabel(entry.tool!.reply);
      if (partOf) parts.set(partOf, [...(parts.get(partOf) ?? []), entry]);
      else calls.push(entry);
    }
    this.records = calls.map((entry) => recordOf(job, entry, parts.get(shortHash(entry.name)) ?? []));
  }

  writes(conversation: string): CallRecord[] {
    return this.records.filter((each) => each.hasWritten && each.conversation.startsWith(conversation));
  }

  /** Returns the last operation of each step of a call, which can belong to a key that is spent. */
  lastOperations({ entries }: CallRecord): string[] {
    const operationOf = (entry?: HistoryEntry) => entry?.approval_operation ?? entry?.operation;
    const last = (step: HistoryEntry) =>
      this.history.findLast((each) => each.name === step.name && operationOf(each));
    return entries.flatMap((step) => operationOf(last(step)) ?? []);
  }

  openCalls(conversation = ""): CallRecord[] {
    return this.records
      .filter((each) => !each.hasSucceeded && each.conversation.startsWith(conversation))
      .filter((failed) => !this.records.some((later) => this.#ends(later, failed)));
  }

  /**
   * Returns whether `later` is a repetition that could not continue the failed call's own step. Otherwise the two are
   * equal calls of one reply, which are separate writes.
   */
  #ends(later: CallRecord, failed: CallRecord): boolean {
    const isOutOfReach = !(failed.mayContinue && failed.conversation.startsWith(later.conversation));
    return repeats(later, failed) && isOutOfReach;
  }

  /**
   * Returns the step that this call has run, or else the open one that it repeats. Continuing an open step keeps its
   * pending approval, and its key, with which a resend is recognized.
   */
  recordOf(call: Call): CallRecord | undefined {
    const isEqual = (each: CallRecord) => each.entry.arguments === call.digest;
    const own = this.records.findLast((each) => isEqual(each) && each.callId === call.id);
    if (own) return own;

    // Equal calls in one reply are separate writes.
    const open = this.openCalls(call.conversation);
    return open.find((each) => isEqual(each) && each.reply !== call.reply && each.mayContinue);
  }

  /** If a provider repeats its IDs, the last call of "stop, start, stop" can look exactly like the first. */
  hasLaterReply({ conversation, order, reply }: CallRecord): boolean {
    return this.writes(conversation).some(
      (each) => each.order > order && each.conversation === conversation && each.reply !== reply,
    );
  }

  hasSeenWrites(call: Call, { isDelegation = false } = {}): boolean {
    let others = this.writes(call.conversation).filter((each) => each.reply !== call.reply);
    // The sub-agents of one reply work side by side, and continue after an interrupt.
    if (isDelegation) others = others.filter((each) => !each.reply.startsWith(`${call.reply}/`));
    return latest(others, call.conversation).every((each) => call.receipts.includes(each.receipt));
  }
}

/**
 * Returns the writes of a conversation's last reply, and of each sub-agent's last reply since. Those were checked
 * against the earlier writes, so their receipts stand for all of them.
 */
export function latest(writes: CallRecord[], conversation: string): CallRecord[] {
  const last = new Map(writes.map((each) => [each.conversation, each]));
  const since = last.get(conversation)?.order ?? 0;
  const replies = new Set([...last.values()].filter((each) => each.order >= since).map((each) => each.reply));
  return writes.filter((each) => replies.has(each.reply));
}
