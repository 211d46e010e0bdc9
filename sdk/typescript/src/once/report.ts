import type { Api } from "../api.js";
import { Failed, Forbidden, Gone, InvalidRequest, warn } from "../errors.js";
import { isRunOver } from "../lease/keeper.js";
import type { Ending, Operation, OperationResult } from "../types.js";
import type { Outcome } from "./store.js";

/** The reference of a result that the cluster rejected, for example for its size. */
const RESULT_OMITTED = "the result is only in the executor's intent store";

/** Reports an outcome. A failure is only a warning, because the next call reports the stored outcome again. */
export async function report(executor: Api, owner: Api, id: string, { state, body }: Outcome): Promise<void> {
  try {
    await finish(executor, owner, id, state, { body }).catch((error) => {
      if (!(error instanceof InvalidRequest)) throw error;
      return finish(executor, owner, id, state, { reference: RESULT_OMITTED });
    });
  } catch (error) {
    warn(
      `failed to report operation ${id} as ${state}; call again or have an orchestrator resolve it`,
      error,
    );
  }
}

/** Another run's operation can only be completed by the orchestrator, and needs evidence once it is unknown. */
async function finish(
  executor: Api,
  owner: Api,
  id: string,
  state: Ending,
  result: OperationResult,
): Promise<void> {
  for (const api of new Set([executor, owner])) {
    try {
      await api.completeOperation(id, { state, result });
      return;
    } catch (error) {
      if (!(error instanceof Forbidden || isRunOver(error))) throw error;
    }
  }
  await owner.resolveOperation(id, {
    state,
    result,
    evidence: { source: "the result of the run-once function" },
  });
}

/** Returns the result of a finished operation, or throws its failure. */
export function replay(operation: Operation, stored?: Outcome): unknown {
  const { id, key, result } = operation;
  const { state, body } = stored ?? { state: operation.state, body: result?.body ?? null };
  if (state === "failed") {
    const message = (body as { error?: unknown } | null)?.error;
    throw new Failed(
      typeof message === "string" ? message : `operation ${id} failed; use a new slot to try again`,
      { operation: id, key },
    );
  }
  if (!stored && result?.reference === RESULT_OMITTED)
    throw new Gone("answer_too_large", `operation ${id} succeeded, but ${RESULT_OMITTED}`, { operation: id });
  return body;
}
