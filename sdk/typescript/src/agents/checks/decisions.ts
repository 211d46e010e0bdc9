/** Decides what becomes of a call, from the history and its conversation. This module does no I/O. */
import { OutcomeUnknown } from "../../common/errors.js";
import type { HistoryEntry } from "../../common/types.js";
import { resolveCommand } from "../../job/advice.js";
import type { Call, ToolCall } from "../common/calls.js";
import type { CallRecord, Ledger } from "../history/ledger.js";

/** The names of the guarded tools, or whether all are. */
export type Guarded = boolean | readonly string[];

export function isGuarded(guarded: Guarded, { tool }: ToolCall): boolean {
  return typeof guarded === "boolean" ? guarded : guarded.includes(tool);
}

/** The facts about this attempt that the history lacks. */
export class AttemptState {
  /** The receipts for the states of calls that its conversations have, or were given. */
  readonly told = new Set<string>();
  /** The calls that were not sent, by digest. */
  readonly held = new Map<string, Call>();
  /** The writing calls without an outcome. One that is aborted while it waits is in no history. */
  readonly waiting = new Set<Call>();
  /** The IDs of the calls whose tool has declared that it had no effect. */
  readonly withoutEffect = new Set<string>();
  /** The writes of earlier attempts that this one's lookups have not settled. */
  readonly leftUnknown = new Set<number>();

  /** A resend makes a write this attempt's own, so this retains that it was an earlier one's. */
  noteUnknown({ unknown, attempt }: Ledger): void {
    for (const entry of unknown) if (entry.attempt < attempt) this.leftUnknown.add(entry.number);
  }

  noteHeld(call: Call): void {
    this.held.set(call.digest, call);
  }

  /** From here on, the history shows whether a call with these arguments has succeeded. */
  noteStart({ id, digest }: Call): void {
    this.withoutEffect.delete(id);
    this.held.delete(digest);
    for (const each of this.waiting) if (each.digest === digest) this.waiting.delete(each);
  }
}

/** `record` is the step to continue or to replay, or the one whose unknown write blocks the call. */
export type Decision =
  { action: "send" | "hold"; record?: CallRecord } | { action: "replay" | "block"; record: CallRecord };

/** An error ends the agent, because the model can do nothing about it. */
export function decideWrite(
  ledger: Ledger,
  call: Call,
  guarded: Guarded,
  state: AttemptState,
): Decision | OutcomeUnknown {
  const failure = unguardedFailure(ledger, guarded, state);
  if (failure) return failure;

  const record = ledger.recordOf(call);
  if (record?.hasSucceeded) {
    if (ledger.hasLaterReply(record)) return { action: "hold" };
    // Otherwise, the tool runs again to rebuild a result that a crash has cut off.
    if (record.entry.is_finished) return { action: "replay", record };
  }

  // Only a resend can settle an unknown write, and that needs a call with a target.
  for (const entry of ledger.unknown) {
    const owner = ledger.records.find((each) => each.entries.includes(entry));
    if (!owner || !entry.target) return unknownWrite(ledger, entry, state);
    if (owner !== record) return { action: "block", record: owner };
  }

  return ledger.hasSeenWrites(call) ? { action: "send", record } : { action: "hold" };
}

/** The outcome of a recorded write does not show what else an unguarded tool has done, or omitted. */
export function unguardedFailure(
  ledger: Ledger,
  guarded: Guarded,
  state: AttemptState,
): OutcomeUnknown | undefined {
  for (const record of ledger.records) {
    const hadNoEffect = state.withoutEffect.has(record.callId) && record.entry.outcome === "not_done";
    if (record.isCutOff && !hadNoEffect && !isGuarded(guarded, record))
      return new OutcomeUnknown(
        `${needsPerson(ledger, record.entry).message}. If "${record.tool}" writes only through a guard, ` +
          "the gateway or a run-once function, list it in `guarded` instead",
      );
  }
  return undefined;
}

export function unknownWrite(ledger: Ledger, entry: HistoryEntry, state: AttemptState): OutcomeUnknown {
  // A guard can rule out a late request only once a takeover has fenced the attempt that sent it.
  if (!entry.target || entry.operation || state.leftUnknown.has(entry.number))
    return needsPerson(ledger, entry);
  return new OutcomeUnknown(
    `the call "${entry.name}" may have taken effect, so this attempt cannot write or finish; ` +
      "retry the job, whose next attempt finds that out",
    { key: entry.key },
  );
}

function needsPerson({ job }: Ledger, { name, key }: HistoryEntry): OutcomeUnknown {
  return new OutcomeUnknown(
    `the call "${name}" may have taken effect, so the job cannot write or finish; check its target, and run ` +
      `${resolveCommand(job, name!, "--done")}, or the same with \`--again\``,
    { key },
  );
}
