/** Asks the cluster what has become of the requests for approval of a job's calls. */
import { Gone, LeaseLost, NotFound, STOP_ATTEMPT } from "../errors.js";
import { isRunOver } from "../lease/keeper.js";
import type { TakenLease } from "../lease/lease.js";
import type { CallRecord } from "./ledger.js";
import { type ApprovalRequest, operationsOf, type Row, rowOf } from "./table.js";

/** Returns the present state of each call. */
export async function rowsOf(lease: TakenLease, records: CallRecord[]): Promise<Row[]> {
  const requests = new Map<string, ApprovalRequest>();
  for (const record of records) {
    for (const operation of operationsOf(record)) {
      try {
        requests.set(operation, await requestOf(lease, operation));
      } catch (error) {
        if (isRunOver(error)) throw new LeaseLost(lease.id, "run_ended", STOP_ATTEMPT);
        if (!(error instanceof NotFound || error instanceof Gone)) throw error;
        requests.set(operation, { state: record.failure.kind === "pending" ? "expired" : "failed" });
      }
    }
  }
  return records.map((each) => rowOf(each, requests));
}

async function requestOf({ run }: TakenLease, id: string): Promise<ApprovalRequest> {
  const { approval, ...operation } = await run.getOperation(id);
  if (operation.cancel_reason === "approval_denied") return { state: "denied" };
  if (!approval || !["awaiting_approval", "queued", "canceled"].includes(operation.state))
    return { state: "failed" };
  if (operation.state === "canceled") return { state: "expired" };

  // An operation still waits after its approval has been superseded.
  const { state } = await run.getApproval(approval);
  if (state === "pending") return { state: "pending", approval };
  if (state === "denied") return { state: "denied" };
  return { state: state === "approved" || state === "consumed" ? "approved" : "expired" };
}
