/** Asks the cluster what has become of the requests for approval of a job's calls. */
import { Gone, LeaseLost, NotFound, STOP_ATTEMPT } from "../common/errors.js";
import type { Operation } from "../common/types.js";
import { isRunOver } from "../lease/keeper.js";
import type { TakenLease } from "../lease.js";
import type { CallRecord } from "./ledger.js";
import { type ApprovalRequest, awaitsApproval, operationsOf, requestOf, type Row, rowOf } from "./table.js";

/** Returns the present state of each call. */
export async function rowsOf(lease: TakenLease, records: CallRecord[]): Promise<Row[]> {
  const requests = new Map<string, ApprovalRequest>();
  for (const record of records) {
    for (const id of operationsOf(record)) {
      try {
        const operation = await lease.run.getOperation(id);
        const approval = awaitsApproval(operation)
          ? await lease.run.getApproval(operation.approval!)
          : undefined;
        requests.set(id, requestOf(operation, approval?.state));
      } catch (error) {
        throwUnlessEvicted(lease, error);
        requests.set(id, { state: record.failure.kind === "pending" ? "expired" : "failed" });
      }
    }
  }
  return records.map((each) => rowOf(each, requests));
}

/** Returns the operations of the unfinished steps of these calls. */
export async function operationsByStep(
  lease: TakenLease,
  records: CallRecord[],
): Promise<Map<string, Operation>> {
  const operations = new Map<string, Operation>();
  for (const entry of records.flatMap(({ entries }) => entries)) {
    const id = entry.approval_operation ?? entry.operation;
    if (entry.is_finished || !id) continue;
    try {
      operations.set(entry.name!, await lease.run.getOperation(id));
    } catch (error) {
      throwUnlessEvicted(lease, error);
    }
  }
  return operations;
}

function throwUnlessEvicted(lease: TakenLease, error: unknown): void {
  if (isRunOver(error)) throw new LeaseLost(lease.id, "run_ended", STOP_ATTEMPT);
  if (!(error instanceof NotFound || error instanceof Gone)) throw error;
}
