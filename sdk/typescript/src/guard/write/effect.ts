/** An external effect after its claim: the look-up, the call and the recording of the outcome. */
import type { ClientBase } from "pg";
import { type Decision, type Subject, queueReceipt, rejected } from "../cluster/receipts.js";
import type { RejectionCode } from "../common/codes.js";
import { FinalRejection, Rejection } from "../common/rejection.js";
import {
  type GuardResponse,
  type WriteResult,
  changedFields,
  encodeRejection,
  encodeResult,
  withOutcome,
  withPosition,
} from "../common/response.js";
import { inTransaction } from "../database/database.js";
import type { Permit } from "../database/verdict.js";
import type { Attempt } from "./attempt.js";
import { Claim } from "./claim.js";
import type { Engine } from "./engine.js";
import type { Claimed, Settings } from "./execution.js";
import { performProtected } from "./protected-effect.js";
import { type Ending, OperationRecord } from "./records.js";

/** These codes do not say that nothing happened. */
const INCONCLUSIVE: RejectionCode[] = ["internal", "outcome_uncertain", "outcome_unknown"];

export interface EffectSteps {
  lookUp?: (claim: Claim) => Promise<WriteResult | undefined>;
  perform: (claim: Claim) => Promise<WriteResult>;
}

/** An outcome to store, or the rejection of an attempt that had no effect and frees its key. */
export type Settlement = Ending | Rejection;

export async function performEffect(
  engine: Engine,
  attempt: Attempt,
  { permit, deadline }: Claimed,
  steps: EffectSteps,
): Promise<GuardResponse> {
  const cutoff = deadline - attempt.effect!.deadlineMs / 2;
  const signal = AbortSignal.timeout(Math.max(0, Math.floor(cutoff - performance.now())));
  const claim = new Claim(attempt, permit.begun > 1, signal);

  let settlement = await prepare(engine, claim, cutoff, steps);
  if (!settlement && attempt.protection) {
    try {
      return withOutcome(await performProtected(engine, attempt, permit, claim, steps.perform), "created");
    } catch (error) {
      settlement = unknownAfter(engine, error);
    }
  }
  settlement ??= await outcomeOf(engine, () => steps.perform(claim));
  if (!(settlement instanceof Rejection) && settlement.response)
    settlement.response = withPosition(settlement.response, permit.position);

  const details = { fromState: "running", reference: claim.reference?.toString() };
  const { resource } = attempt;

  const isRecorded = await inTransaction(engine.pool, (db) =>
    settle(db, engine.settings, attempt, permit, settlement, details),
  ).catch((error) => {
    engine.report("failed to record the outcome of an external effect", error);
    throw new Rejection(
      "outcome_uncertain",
      "the outcome was not recorded; retry with the same idempotency key",
    );
  });
  if (!isRecorded) {
    const detail =
      "the operation was claimed again or resolved meanwhile; retry with the same idempotency key";
    throw new Rejection("invalid_transition", detail, { resource });
  }
  if (settlement instanceof Rejection) throw settlement;
  if (settlement.response) {
    engine.recent.noteCommit(attempt.grant.principal, attempt.key);
    return withOutcome(settlement.response, "created");
  }
  const advice = steps.lookUp ? "retry with the same idempotency key" : "the service's owner must resolve it";
  const members = { resource, state: "unknown" };
  throw new Rejection("outcome_unknown", `the outcome of the external effect is unknown; ${advice}`, members);
}

/** Returns the outcome if the handler must not run. */
async function prepare(
  engine: Engine,
  claim: Claim,
  cutoff: number,
  steps: EffectSteps,
): Promise<Settlement | undefined> {
  let found;
  try {
    // Also for a first claim, because a restored database may have lost an earlier one.
    found = await steps.lookUp?.(claim);
  } catch (error) {
    if (error instanceof FinalRejection) return settlementOf(error);
    engine.report("the look-up of an external effect failed", error);
    return claim.inDoubt ? { state: "unknown" } : notCalled("the look-up at the provider failed");
  }
  // A call that starts this late could overlap the next attempt's look-up. The timer can fire before the cutoff.
  const isLate = claim.signal.aborted || performance.now() >= cutoff;
  if (!found && isLate) return notCalled("too little time was left before the deadline");
  return found && outcomeOf(engine, () => found);
}

async function outcomeOf(
  engine: Engine,
  call: () => WriteResult | Promise<WriteResult>,
): Promise<Settlement> {
  try {
    return await settlementOf(await call());
  } catch (error) {
    return error instanceof Rejection ? settlementOf(error) : unknownAfter(engine, error);
  }
}

function unknownAfter(engine: Engine, error: unknown): Settlement {
  engine.report("an external effect failed, and its outcome is unknown", error);
  return { state: "unknown" };
}

function notCalled(reason: string): Rejection {
  return new Rejection("busy", `${reason}, so the effect was not started; retry the request`);
}

export async function settlementOf(outcome: WriteResult | Rejection): Promise<Settlement> {
  if (outcome instanceof Rejection) {
    if (INCONCLUSIVE.includes(outcome.code)) return { state: "unknown" };
    return outcome instanceof FinalRejection
      ? { state: "failed", response: encodeRejection(outcome) }
      : outcome;
  }
  const response = await encodeResult(outcome);
  if (response.status >= 500) return { state: "unknown" };
  return {
    state: response.status >= 400 ? "failed" : "succeeded",
    response,
    changed: changedFields(outcome),
  };
}

/** Returns false, and changes nothing, if the operation has been claimed again or has ended. */
export async function settle(
  db: ClientBase,
  settings: Settings,
  subject: Subject,
  permit: Permit,
  settlement: Settlement,
  details: Pick<Decision, "event" | "fromState" | "reference">,
): Promise<boolean> {
  const record = new OperationRecord(db, subject, settings, permit);
  let decision: Decision;
  if (settlement instanceof Rejection) {
    if (!(await record.free())) return false;
    decision = rejected(settlement);
  } else {
    if (!(await record.finish({ ...settlement, reference: details.reference }))) return false;
    const { state, response, changed } = settlement;
    decision = response
      ? { stage: "completed", state, changed, ...response }
      : { stage: "accepted", state, status: 409, error: "outcome_unknown" };
  }
  await queueReceipt(db, settings.receiptKey, subject, { ...decision, ...details });
  return true;
}
