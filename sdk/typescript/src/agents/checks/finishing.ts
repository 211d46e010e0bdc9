/** Decides whether a job may finish, and which calls it has not applied. This module does no I/O. */
import {
  type FailedCall,
  summaryOf,
  type ToolCall,
  type UnappliedCall,
  Unfinished,
} from "../common/calls.js";
import type { Conflicts } from "./conflicts.js";
import type { AttemptState } from "./decisions.js";
import { type CallRecord, failedCallOf, type Ledger } from "../history/ledger.js";
import { awaitedApprovals, blocks, type Row } from "../history/table.js";

const AWAITS_APPROVAL =
  ", and one awaits approval; call `lease.pause()`, and after the decision assign the job again " +
  "and have the agent repeat that call";

/** The end of one attempt. `rows` are the calls in the history that were not applied. */
export class Finishing {
  constructor(
    private readonly state: AttemptState,
    private readonly conflicts: Conflicts,
  ) {}

  /** Throws `Unfinished` unless `dismiss` accepts every call that blocks the job, and returns those. */
  check(ledger: Ledger, rows: Row[], dismiss?: (call: FailedCall) => boolean): FailedCall[] {
    // A run has ended only after a reply without tool calls, so the model has replied to every result.
    const answered = new Set([...this.state.told, ...this.conflicts.reread]);
    const blocking = rows.filter((each) => this.#blocks(each, ledger, answered));
    const failed = [
      ...blocking.map(({ record, state }) => failedCallOf(record, state)),
      ...[...this.state.waiting].map(summaryOf),
    ];

    const verdicts = failed.map((call) => dismiss?.(call) !== true);
    const isKept = (_: unknown, at: number) => verdicts[at];
    if (verdicts.includes(true)) throw this.#unfinished(failed.filter(isKept), blocking.filter(isKept));
    return failed;
  }

  #blocks(row: Row, ledger: Ledger, answered: Set<string>): boolean {
    // A gateway checks no positions, so its admission of a later write does not show such a read.
    return this.conflicts.awaitsRead(row.record) || blocks(row, ledger, answered);
  }

  #unfinished(calls: FailedCall[], rows: Row[]): Unfinished {
    const approvals = rows.length === calls.length ? awaitedApprovals(rows) : [];
    const problem = `the job has failed calls of ${[...new Set(calls.map(({ tool }) => tool))].sort().join(", ")}`;
    const pause =
      ", which await approval; call `lease.pause()` with `{ approvals: error.approvals }`, and continue the " +
      "job when it is ready";
    return new Unfinished(
      problem + (approvals.length > 0 ? pause : this.#advice(calls, rows)),
      calls,
      approvals,
    );
  }

  #advice(calls: FailedCall[], rows: Row[]): string {
    if (calls.every(({ approval }) => approval === "pending")) return AWAITS_APPROVAL;
    const halfDone = rows.find(({ state }) => state === "half_done");
    if (halfDone)
      return (
        `, and "${halfDone.record.step}" is half done; retry the job. If no retry completes that call, ` +
        "check its target and run `ringfence job resolve`, or accept it in `dismiss`"
      );
    return "; retry the job, and ask a stored conversation to continue, so that the model is told about them";
  }

  async unapplied(
    ledger: Ledger,
    rows: Row[],
    subjectsOf: (write: CallRecord) => Promise<string[]>,
  ): Promise<UnappliedCall[]> {
    const writes = ledger.writes("").filter(({ order }) => rows[0] && order > rows[0].record.order);
    const subjects = new Map<CallRecord, string[]>();
    for (const write of writes) subjects.set(write, await subjectsOf(write));

    const recorded = rows.map(({ record, state, reason }) => {
      const isRelated = (write: CallRecord) =>
        subjects.get(write)!.some((each) => record.subjects.includes(each));
      const laterWrites = writes
        .filter((each) => each.order > record.order && isRelated(each))
        .map(summaryOf);
      const call = { ...summaryOf(record), state, status: record.failure.status, laterWrites };
      return reason ? { ...call, reason } : call;
    });
    const ended = ledger.records.filter((each) => each.hasSucceeded && each.failure.kind === "slot_used");

    // A held call with the arguments of a recorded one is that call, and shares its state.
    const others = new Map([...this.state.held].map(([digest, call]) => [digest, asUnapplied(call)]));
    for (const call of this.state.waiting) others.set(call.digest, asUnapplied(call, "failed"));
    for (const { entry } of ledger.records) others.delete(entry.arguments!);
    return [...recorded, ...ended.map((each) => asUnapplied(each)), ...others.values()];
  }
}

function asUnapplied(call: ToolCall, state: "held" | "failed" = "held"): UnappliedCall {
  return { ...summaryOf(call), state, laterWrites: [] };
}
