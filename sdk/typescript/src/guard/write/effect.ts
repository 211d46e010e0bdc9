/** An external effect after its claim: the look-up, the call and the recording of the outcome. */
import { type Decision, UNKNOWN, rejected } from "../cluster/receipts.js";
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
import { resultOf } from "../database/calls.js";
import { raisedRefusal } from "../database/database.js";
import { inBatches } from "../database/transactions.js";
import type { Attempt } from "./attempt.js";
import { Claim } from "./claim.js";
import type { Engine } from "./engine.js";
import type { Claimed } from "./execution.js";
import { performProtected } from "./protected-effect.js";
import { type Ending, OperationRecord, type RecordedFailure, type Send } from "./records.js";

/** These codes do not say that nothing happened. */
const INCONCLUSIVE: RejectionCode[] = ["internal", "outcome_uncertain", "outcome_unknown"];

export interface EffectSteps {
  lookUp?: (claim: Claim) => Promise<WriteResult | undefined>;
  perform: (claim: Claim) => Promise<WriteResult>;
}

/** An outcome to store, or the rejection of an attempt that had no effect and frees its key. */
export type Settlement = Ending | Rejection;

export function performEffect(
  engine: Engine,
  attempt: Attempt,
  claimed: Claimed,
  steps: EffectSteps,
): Promise<GuardResponse> {
  return perform(engine, attempt, claimed, steps).finally(() => engine.activity.note());
}

async function perform(
  engine: Engine,
  attempt: Attempt,
  claimed: Claimed,
  steps: EffectSteps,
): Promise<GuardResponse> {
  const { permit, deadline, handle } = claimed;
  const cutoff = deadline - attempt.effect!.deadlineMs / 2;
  const signal = AbortSignal.timeout(Math.max(0, Math.floor(cutoff - performance.now())));
  const claim = new Claim(attempt, permit.begun > 1, signal);

  let settlement = await prepare(engine, claim, cutoff, steps);
  if (!settlement && attempt.protection) {
    try {
      return withOutcome(await performProtected(engine, attempt, claimed, claim, steps.perform), "created");
    } catch (error) {
      settlement = unknownAfter(engine, error);
    }
  }
  settlement ??= await outcomeOf(engine, () => steps.perform(claim));
  if (!(settlement instanceof Rejection) && settlement.response)
    settlement.response = withPosition(settlement.response, permit.position);

  const record = new OperationRecord(attempt, engine.settings, handle);
  const { resource } = attempt;

  const isRecorded = await inBatches(engine.pool, (_db, { commit }) =>
    settle(commit, record, settlement, claim.reference?.toString()),
  ).catch((error) => {
    if (raisedRefusal(error)?.error === "invalid_transition") return false;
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

/** Returns the decision for the receipt of a settlement. */
export function decisionOf(settlement: Settlement): Decision {
  if (settlement instanceof Rejection) return rejected(settlement);
  const { state, response, changed } = settlement;
  return response ? { stage: "completed", state, changed, ...response } : UNKNOWN;
}

/** Changes nothing if the operation has been claimed again or has ended. It then returns false, or raises a rejection. */
async function settle(
  send: Send,
  record: OperationRecord,
  settlement: Settlement,
  reference: string | undefined,
): Promise<boolean> {
  const ending = settlement instanceof Rejection ? undefined : settlement;
  if (ending?.state === "succeeded") {
    await record.finish(send, { ...ending, response: ending.response!, reference }, { fromState: "running" });
    return true;
  }

  const decision = { ...decisionOf(settlement), fromState: "running", reference };
  const end = record.failure(ending?.state ?? "freed", decision, {
    ...record.stored(ending?.response),
    reference,
  });
  return resultOf<RecordedFailure>(await send([end])).is_recorded;
}
