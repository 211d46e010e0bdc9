/** The handler of an external effect on a protected route. Its last changes commit together with the outcome. */
import { type GuardResponse, type WriteResult, encodeResult, withPosition } from "../common/response.js";
import { Session } from "../database/session.js";
import { inBatches } from "../database/transactions.js";
import type { Attempt } from "./attempt.js";
import type { Claim } from "./claim.js";
import { HandlerCommits, prepareTransaction } from "./commits.js";
import type { Engine } from "./engine.js";
import type { Claimed } from "./execution.js";
import { runHandler } from "./handler.js";
import { OperationRecord } from "./records.js";

/** Returns the recorded response. An error does not show whether the handler has called its provider. */
export async function performProtected(
  engine: Engine,
  attempt: Attempt,
  { permit, handle }: Claimed,
  claim: Claim,
  perform: (claim: Claim) => Promise<WriteResult>,
): Promise<GuardResponse> {
  const { pool, settings } = engine;
  const recorded = inBatches(pool, async (db, transaction) => {
    if (settings.prepare) await transaction.begin();
    await prepareTransaction(db, settings, attempt);
    const record = new OperationRecord(attempt, settings, handle);
    await record.resume(transaction.send);

    const commits = attempt.atomic ? "savepoint" : new HandlerCommits(db, attempt, record, settings);
    const session = new Session(db, () => record.role, attempt, commits);
    const { response: result } = await runHandler(engine, session, attempt, committed, async () => ({
      response: withPosition(await encodeResult(await perform(claim)), permit.position),
    }));
    if (result.status >= 400) throw new Error(`the handler responded with status ${result.status}`);

    const ending = { state: "succeeded", response: result, reference: claim.reference?.toString() } as const;
    return record.finish((steps) => transaction.commit([record.roleReset(), ...steps]), ending, {
      fromState: "running",
    });
  });
  const committed: Promise<boolean> = recorded.then(
    () => (attempt.endTag?.(), true),
    () => false,
  );
  return recorded;
}
