/** Asks the cluster what has become of the requests for approval of a job's calls. */
import { Gone, LeaseLost, NotFound, STOP_ATTEMPT } from "../../common/errors.js";
import type { Operation } from "../../common/types.js";
import { isRunOver } from "../../lease/keeper.js";
import type { TakenLease } from "../../lease.js";
import type { UnappliedCall } from "../common/calls.js";
import type { CallRecord, Ledger } from "../history/ledger.js";
import {
  type ApprovalRequest,
  awaitsApproval,
  operationsToRead,
  requestOf,
  type Row,
  rowOf,
} from "../history/table.js";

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

/**
 * Drops the later writes of each approved call, unless one by its tool was approved too. A refund of 20 that nobody had to
 * approve does not replace the approved one of 150. `calls` starts with those of `rows`.
 */
export async function withoutUnapprovedReplacements(
  lease: TakenLease,
  ledger: Ledger,
  rows: Row[],
  calls: UnappliedCall[],
): Promise<UnappliedCall[]> {
  const wasApproved = async ({ approval }: Operation) =>
    Boolean((await lease.run.getApproval(approval!)).approved_by);
  const hasSucceeded = ({ state }: Operation) => state === "succeeded";
  const result = [...calls];

  for (const [index, { record }] of rows.entries()) {
    const call = calls[index]!;
    const isListed = (write: CallRecord) =>
      call.laterWrites.some((each) => each.tool === write.tool && each.arguments === write.arguments);
    const later = ledger
      .writes("")
      .filter((each) => each.order > record.order && each.tool === call.tool && isListed(each));
    if (later.length === 0 || !(await hasRequest(lease, ledger.lastOperations(record), wasApproved)))
      continue;

    const operations = later.flatMap((each) => ledger.lastOperations(each));
    if (!(await hasRequest(lease, operations, hasSucceeded))) result[index] = { ...call, laterWrites: [] };
  }
  return result;
}

/** Returns whether one of these operations has an approval, and passes a test. */
async function hasRequest(
  lease: TakenLease,
  ids: string[],
  test: (operation: Operation) => boolean | Promise<boolean>,
): Promise<boolean> {
  for (const id of ids) {
    try {
      const operation = await lease.run.getOperation(id);
      if (operation.approval && (await test(operation))) return true;
    } catch (error) {
      throwUnlessEvicted(lease, error);
    }
  }
  return false;
}

function throwUnlessEvicted(lease: TakenLease, error: unknown): void {
  if (isRunOver(error)) throw new LeaseLost(lease.id, "run_ended", STOP_ATTEMPT);
  if (!(error instanceof NotFound || error instanceof Gone)) throw error;
}
