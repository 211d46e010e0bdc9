/**
 * The rule without `allowUnapplied`, as its differences from the current one.
 *
 * Every failed call blocks `finish` until a later call closes it, or the program dismisses it.
 */
import type { HistoryEntry } from "../../common/types.js";
import { type Call, type FailedCall, summaryOf, type ToolCall } from "../common/calls.js";
import type { Conflicts } from "../checks/conflicts.js";
import type { Failure } from "../common/failures.js";
import { AWAITS_APPROVAL, Finishing } from "../checks/finishing.js";
import { Holds } from "./holds.js";
import { type CallRecord, failedCallOf, Ledger, repeats } from "../history/ledger.js";
import { Steps } from "./steps.js";
import type { Row } from "../history/table.js";

/**
 * Returns whether a call of a guarded tool was definitely refused, and has had no effect. Without `allowUnapplied`, pass
 * this to `finish` as `dismiss`. It accepts the service's own 400, 404, 410 and 422, an invalid command, a denial and
 * `Refused`.
 */
export function isRefusal(call: FailedCall): boolean {
  return call.isRefused === true;
}

export class SupersededLedger extends Ledger {
  protected override ends(later: CallRecord, failed: CallRecord): boolean {
    if (repeats(later, failed)) return true;
    if (later.order <= failed.order || later.tool !== failed.tool) return false;
    if (!failed.isStale || failed.hasWritten) return false;

    // After a 412, the model must read again, so its next write has other arguments. If that one is refused or awaits
    // approval, it stays open in place of the stale one.
    const isRedone =
      (later.hasSucceeded && later.hasWritten) || later.isRefused || later.failure.kind === "pending";
    return isRedone && later.subjects.some((each) => failed.subjects.includes(each));
  }

  /** Only the same arguments close an open call, so the model must see it before it rewords it. */
  override mayWrite(call: Call): boolean {
    const isUnseen = ({ entry, reply, receipt }: CallRecord) =>
      entry.called_in !== this.attempt && reply !== call.reply && !call.receipts.includes(receipt);
    const isReworded = (each: CallRecord) =>
      each.tool === call.tool && each.reply && each.mayContinue && !each.isStale && !each.isRefused;
    const open = this.recordOf(call) ? [] : this.openCalls(call.conversation);
    return super.mayWrite(call) && !open.some((each) => isReworded(each) && isUnseen(each));
  }
}

export class SupersededFinishing extends Finishing {
  protected override blocks(): boolean {
    return true;
  }

  /** Only a denial changes what a program may dismiss. */
  protected override failedCall(row: Row): FailedCall {
    const { record, state } = row;
    if (state === "denied") return super.failedCall(row);
    return failedCallOf(record, state === "pending" ? state : record.failure.kind, record.isRefused);
  }

  protected override advice(calls: FailedCall[]): string {
    if (calls.some(({ approval }) => approval === "pending")) return AWAITS_APPROVAL;
    return (
      "; have the agent read again and redo a change that was stale, and repeat any other call with " +
      "the same arguments, or pass `dismiss: isRefusal` if the job can do without the " +
      "calls that were definitely refused. With `allowUnapplied: true`, a retry can give a call up"
    );
  }

  /** The program has seen the other calls in `dismiss`. */
  override result(): ToolCall[] {
    return [...this.state.held.values()].map(summaryOf);
  }
}

export class SupersededHolds extends Holds {
  override readonly holdsFirstReply = false;

  protected override receiptOf({ record }: Row): string {
    return record.receipt;
  }
}

export class SupersededSteps extends Steps {
  override readonly isSuperseded = true;
  protected override readonly ledgerType = SupersededLedger;

  /** Only a repetition can finish the job, so the model must not be told to give up. */
  protected override storedKind(kind: Failure["kind"]): Failure["kind"] {
    return kind === "forbidden" ? "other" : kind;
  }

  /** A program can depend on the gateway's responses, which its model has always been given. */
  protected override responses(entries: HistoryEntry[]): Promise<Map<number, Response | undefined>> {
    return this.worker.responses(entries.filter((each) => each.operation));
  }

  /** A write to the same URL closes a conflict, even one on other rows. This moves it behind that write. */
  override async reopenUnread(ledger: Ledger, conflicts: Conflicts): Promise<boolean> {
    const closed = ledger.records.filter(
      (each) => conflicts.awaitsRead(each) && !ledger.openCalls().includes(each),
    );
    for (const { step, entry } of closed)
      await this.recordOpen({ step, arguments: entry.arguments!, tool: entry.tool! });
    return closed.length > 0;
  }
}
