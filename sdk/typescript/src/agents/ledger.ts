/** The rule's decisions, from a job's history and a conversation's receipts. This module does no I/O. */
import type { HistoryEntry } from "../types.js";
import { type Call, shortHash, type ToolCall } from "./calls.js";

type Window = [start: number, end: number];

export function writeReceipt(job: string, entry: HistoryEntry): string {
  // The order changes when a step runs again, so that an earlier receipt does not cover the new write.
  return `w${shortHash(job, entry.name, entry.order, entry.outcome)}`;
}

export function readReceipt(job: string, call: Call, window: Window): string {
  return `r${shortHash(job, call.conversation)}-${window.join("-")}`;
}

/** Returns the windows of the reads in the call's own conversation, oldest first. */
export function readWindows(job: string, call: Call): Window[] {
  const prefix = `r${shortHash(job, call.conversation)}-`;
  return [...call.receipts]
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
}

function recordOf(job: string, entry: HistoryEntry): CallRecord {
  const { name, reply, ...call } = entry.tool!;
  const { outcome } = entry;
  const hasAttempted = Boolean(entry.target || entry.is_stale || entry.is_rejected);
  return {
    ...call,
    tool: name,
    entry,
    step: entry.name!,
    callId: reply,
    reply: reply.split("#")[0]!,
    order: entry.order ?? 0,
    receipt: writeReceipt(job, entry),
    // A failed MCP tool or SSH command may have done part of its work.
    hasWritten: entry.resolution ? entry.resolution === "done" : outcome === "done" || outcome === "failed",
    hasSucceeded: entry.is_finished
      ? outcome !== "lost"
      : outcome === "done" && !entry.is_rejected && !entry.resolution,
    isCutOff: hasAttempted && !entry.is_finished && !entry.resolution,
  };
}

function closes(later: CallRecord, failed: CallRecord): boolean {
  if (!later.hasSucceeded || later.order <= failed.order) return false;
  if (later.entry.arguments === failed.entry.arguments) return true;

  // After a 412, the model must read again, so its next write has other arguments.
  const resource = failed.entry.resource ?? failed.entry.target;
  if (!failed.entry.is_stale || !resource || !later.hasWritten) return false;
  return later.tool === failed.tool && [later.entry.resource, later.entry.target].includes(resource);
}

/** The writing calls of a job, in the order in which they last ran. A conversation includes its sub-agents. */
export class Ledger {
  readonly records: CallRecord[];
  readonly unknown: HistoryEntry[];

  constructor(
    job: string,
    readonly attempt: number,
    history: HistoryEntry[],
  ) {
    this.unknown = history.filter((entry) => entry.outcome === "unknown" && !entry.resolution);

    const ordered = history
      .filter((entry) => entry.tool)
      .map((entry) => recordOf(job, entry))
      .sort((a, b) => a.order - b.order);
    // A step gets a further entry when a rejection has spent its key.
    const current = new Map(ordered.map((record) => [record.step, record]));
    this.records = ordered.filter((record) => current.get(record.step) === record);
  }

  writes(conversation: string): CallRecord[] {
    return this.records.filter((each) => each.hasWritten && each.conversation.startsWith(conversation));
  }

  openCalls(conversation = ""): CallRecord[] {
    return this.records
      .filter((each) => !each.hasSucceeded && each.conversation.startsWith(conversation))
      .filter((failed) => !this.records.some((later) => closes(later, failed)));
  }

  /** Returns the open calls that are neither stale nor partly done, and are a model's own. */
  repeatableCalls(conversation: string): CallRecord[] {
    return this.openCalls(conversation).filter(
      (each) => each.reply && !each.hasWritten && !each.entry.is_stale,
    );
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
    return open.find((each) => isEqual(each) && each.reply !== call.reply && !each.hasWritten);
  }

  /** If a provider repeats its IDs, the last call of "stop, start, stop" can look exactly like the first. */
  isSuperseded({ conversation, order, reply }: CallRecord): boolean {
    return this.writes(conversation).some(
      (each) => each.order > order && each.conversation === conversation && each.reply !== reply,
    );
  }

  hasSeenWrites(call: Call, { isDelegation = false } = {}): boolean {
    let others = this.writes(call.conversation).filter((each) => each.reply !== call.reply);
    // The sub-agents of one reply work side by side, and continue after an interrupt.
    if (isDelegation) others = others.filter((each) => !each.reply.startsWith(`${call.reply}/`));
    return latest(others, call.conversation).every((each) => call.receipts.has(each.receipt));
  }

  /**
   * Returns whether an earlier attempt has left a call of this tool open, which the model may not know. Only the same
   * arguments close that call, so the model must see them before it writes in other words.
   */
  rewordsUnseenFailure(call: Call): boolean {
    return this.repeatableCalls(call.conversation).some(
      ({ tool, entry, reply, receipt }) =>
        tool === call.tool &&
        entry.called_in !== this.attempt &&
        reply !== call.reply &&
        !call.receipts.has(receipt),
    );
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
