/** Asks the cluster what has become of the requests for approval of a job's calls. */
import { Gone, LeaseLost, NotFound, STOP_ATTEMPT } from "../common/errors.js";
import type { Operation } from "../common/types.js";
import { isRunOver } from "../lease/keeper.js";
import type { TakenLease } from "../lease.js";
import type { CallRecord } from "./ledger.js";
import {
  type ApprovalRequest,
  awaitsApproval,
  operationsToRead,
  requestOf,
  type Row,
  rowOf,
} from "./table.js";

/** Returns the present state of each call. */
export async function rowsOf(lease: TakenLease, records: CallRecord[]): Promise<Row[]> {
  const requests = new Map<string, ApprovalRequest>();
  for (const record of records)
    for (const id of operationsToRead(record)) requests.set(id, await readRequest(lease, id, record));
  return records.map((each) => rowOf(each, requests));
}

async function readRequest(lease: TakenLease, id: string, record: CallRecord): Promise<ApprovalRequest> {
  let request: ApprovalRequest = { state: record.failure.kind === "pending" ? "expired" : "failed" };
  try {
    const operation = await lease.run.getOperation(id);
    const readApproval = () => lease.run.getApproval(operation.approval!);
    request = requestOf(operation, awaitsApproval(operation) ? (await readApproval()).state : undefined);
    // The operation shows the denial even after its approval has been evicted.
    if (request.state === "denied") request.reason = (await readApproval()).reason ?? undefined;
  } catch (error) {
    throwUnlessEvicted(lease, error);
  }
  return request;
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
