/** The outcome of a run-once function, and its forms for the caller and for the cluster. */
import { Failed, Gone, OutcomeUnknown, warn } from "../common/errors.js";
import type { Ending, Operation, OperationResult } from "../common/types.js";
import { decodeResult, encodeResult } from "../common/values.js";
import type { Intent } from "./intent.js";

/** The references of a result that the cluster does not have, from earlier releases and from today's clients. */
const OMITTED = ["the result is only in the executor's intent store", "result not stored"] as const;
/** The reference that tells `undefined` from `null`, so that other clients read a plain `null` for both. */
const UNDEFINED = "no return value";

export interface Outcome {
  state: Ending;
  body: unknown;
  /** The function returned `undefined`. */
  empty?: boolean;
  /** The result could not be recorded. */
  omitted?: boolean;
  /** The status with which the function's write was rejected. */
  status?: number;
}

/** Returns the outcome for a function's return value, and the value for the caller, which a replay returns too. */
export async function succeeded(
  operation: Operation,
  value: unknown,
  { parse }: Intent,
): Promise<[Outcome, unknown]> {
  const outcome: Outcome = { state: "succeeded", body: null };
  const subject = `the result of operation ${operation.id}`;
  try {
    const { body, simplified } = value === undefined ? { body: null, simplified: [] } : encodeResult(value);
    Object.assign(outcome, value === undefined ? { empty: true } : { body });
    if (simplified.length > 0 && !parse)
      warn(`${subject} loses its methods; return plain data, or pass \`parse\``, simplified[0]);
  } catch (error) {
    warn(`${subject} cannot be recorded, so a later call throws Gone; return plain data`, error);
    return [{ ...outcome, omitted: true }, value];
  }
  try {
    return [outcome, await replay(operation, outcome, parse)];
  } catch (error) {
    warn(`\`parse\` rejected ${subject}, so a later call throws`, error);
    return [outcome, value];
  }
}

/** Returns the outcome that the cluster has recorded for a finished operation. */
export function recorded({ state, result }: Operation): Outcome {
  return {
    state: state as Ending,
    body: result?.body ?? null,
    empty: result?.reference === UNDEFINED || undefined,
    omitted: OMITTED.some((reference) => reference === result?.reference) || undefined,
  };
}

/** Reverses {@link recorded}. */
export function toResult({ body, empty, omitted, status }: Outcome): OperationResult {
  if (omitted) return { status, reference: OMITTED[1] };
  return empty ? { status, reference: UNDEFINED } : { status, body };
}

/** Returns the result of a finished operation, or throws its failure. */
export function replay(
  { id, key }: Pick<Operation, "id" | "key">,
  outcome: Outcome,
  parse: Intent["parse"],
): unknown {
  const { state, body, empty, omitted } = outcome;
  if (state === "failed") {
    const message = typeof body === "string" ? body : (body as { error?: unknown } | null)?.error;
    throw new Failed(
      typeof message === "string" ? message : `operation ${id} failed; use a new slot to try again`,
      { operation: id, key },
    );
  }
  if (omitted) {
    throw new Gone(
      "answer_too_large",
      `operation ${id} succeeded, but its result was too large or not plain data; read it from the target`,
      { operation: id },
    );
  }
  const value = empty ? undefined : decodeResult(body);
  return parse ? parse(value) : value;
}

/** Returns the error for an operation whose outcome is unknown. */
export function unknown({ id, key }: Operation, why: string, cause?: unknown): OutcomeUnknown {
  return new OutcomeUnknown(
    `the outcome of operation ${id} is unknown (${why}); check the target, then call resolveOperation`,
    { operation: id, key, cause },
  );
}
