/** The results of `finish`: the error for the calls that block it, or the calls that were not applied. */
import { type FailedCall, summaryOf, type ToolCall, type UnappliedCall, Unfinished } from "./calls.js";
import { type CallRecord, failedCallOf, type Ledger } from "./ledger.js";
import type { Steps } from "./steps.js";
import { awaitedApprovals, failedCallOfRow, type Row } from "./table.js";

/** Without `allowUnapplied`, only a denial changes what a program may dismiss. */
export function failedCall(row: Row, ledger: Ledger): FailedCall {
  if (ledger.allowsUnapplied || row.state === "denied") return failedCallOfRow(row);
  const call = failedCallOf(row.record);
  return row.state === "pending" ? { ...call, approval: "pending" } : call;
}

/** `rows` are those of the calls that are in the history. */
export function unfinished(calls: FailedCall[], rows: Row[], ledger: Ledger): Unfinished {
  const approvals = rows.length === calls.length ? awaitedApprovals(rows) : [];
  const problem = `the job has failed calls of ${[...new Set(calls.map(({ tool }) => tool))].sort().join(", ")}`;
  return new Unfinished(problem + advice(calls, rows, ledger, approvals), calls, approvals);
}

function advice(calls: FailedCall[], rows: Row[], ledger: Ledger, approvals: string[]): string {
  if (approvals.length > 0)
    return (
      ", which await approval; call `lease.pause()` with `{ approvals: error.approvals }`, and continue the " +
      "job when it is ready"
    );
  const isPending = ({ approval }: FailedCall) => approval === "pending";
  if (ledger.allowsUnapplied ? calls.every(isPending) : calls.some(isPending))
    return (
      ", and one awaits approval; call `lease.pause()`, and after the decision assign the job again " +
      "and have the agent repeat that call"
    );

  if (!ledger.allowsUnapplied)
    return (
      "; have the agent read again and redo a change that was stale, and repeat any other call with " +
      "the same arguments, or pass `dismiss: isRefusal` if the job can do without the " +
      "calls that were definitely refused. With `allowUnapplied: true`, a retry can give a call up"
    );
  const halfDone = rows.find(({ state }) => state === "half_done");
  if (halfDone)
    return (
      `, and "${halfDone.record.step}" is half done; retry the job. If no retry completes that call, ` +
      "check its target and run `ringfence job resolve`, or accept it in `dismiss`"
    );
  return "; retry the job, and ask a stored conversation to continue, so that the model is told about them";
}

export async function unappliedCalls(steps: Steps, ledger: Ledger, rows: Row[]): Promise<UnappliedCall[]> {
  const writes = ledger.writes("").filter(({ order }) => rows[0] && order > rows[0].record.order);
  const subjects = new Map<CallRecord, string[]>();
  for (const write of writes) subjects.set(write, await steps.subjectsOf(write));

  return rows.map(({ record, state }) => {
    const isRelated = (write: CallRecord) =>
      subjects.get(write)!.some((each) => record.subjects.includes(each));
    const laterWrites = writes.filter((each) => each.order > record.order && isRelated(each)).map(summaryOf);
    return { ...summaryOf(record), state, status: record.failure.status, laterWrites };
  });
}

export function unsentCall(call: ToolCall, state: "held" | "failed" = "held"): UnappliedCall {
  return { ...summaryOf(call), state, laterWrites: [] };
}
