/** Applies the table of proofs to the response of a write. The other clients have the same steps. */
import { parseJson } from "../transport/wire.js";
import { CODES, RULES, STATUSES } from "./proof-table.js";

/**
 * - `done`: the target has a success for the key, from this request or an earlier one.
 * - `rejected`: this request had no effect. An earlier one may still arrive.
 * - `spent`: the key belongs to another request, which had no effect.
 * - `unknown`: the write may have taken effect, or may still do so.
 */
export type Evidence = "done" | "rejected" | "spent" | "unknown";

/** An earlier send under a write's key. With `unseen`, only the caller's `fetch` can have sent one. */
export type Earlier = "none" | "unseen" | "pending" | "lost";

export interface Verdict {
  evidence: Evidence;
  /** The retry keeps a key that is `pending`, whose write has had no effect, or `open`, whose write may have. */
  key: "free" | "pending" | "open";
  /** Whether `retryOnConflict` sends the same request again. */
  needsResend?: boolean;
  /** Whether it otherwise calls its function again. */
  isConflict?: boolean;
  /** Whether its later writes need this key, because another send may still arrive. */
  bindsKey?: boolean;
  /** Whether the target has an outcome for the key, so that no further send can take effect. */
  isStored?: boolean;
}

type Proof = keyof typeof RULES;
type Members = Partial<Record<"error" | "state" | "field" | "exit_status", unknown>>;

const OPEN_STATES: unknown[] = ["running", "unknown"];

export function isSuccess({ ok, status, headers }: Response): boolean {
  const state = headers.get("Ringfence-State");
  if (state) return state === "succeeded" && !headers.has("Ringfence-Error");
  return ok || (status < 400 && headers.has("Ringfence-Outcome"));
}

export async function verdictOf(response: Response, earlier: Earlier = "unseen"): Promise<Verdict> {
  if (isSuccess(response)) return { evidence: "done", key: "free", isStored: true };
  const body = await membersOf(response).catch(() => undefined);
  if (!body) return apply(ruleOf("Lost"), earlier, false, false);

  const { status, headers } = response;
  const { code, proof: proofOfError } = codeAndProof(response, body);
  const [state, namedState] = [headers.get("Ringfence-State"), code && body.state];
  const isConflict = code === "stale_version" || code === "busy" || (status === 412 && state !== null);

  // The state of an operation counts for more than the error of one send.
  let proof = proofOfError;
  if (OPEN_STATES.includes(state) || OPEN_STATES.includes(namedState)) {
    proof = code === "busy" || (code && ruleOf(proof).isLost) ? "Lost" : "Unresolved";
  } else if (ruleOf(proof).effect === "ByState") {
    const first = namedState ?? state;
    return {
      evidence: first === "succeeded" ? "done" : first ? "spent" : "unknown",
      key: "free",
      isStored: true,
    };
  } else if (state === "failed" || state === "canceled" || namedState === "canceled") {
    // An SSH command or an MCP tool that has failed may have done part of its work.
    if (status < 300 || body.exit_status != null) return { evidence: "unknown", key: "free", isStored: true };
    return { evidence: "rejected", key: "free", isConflict, isStored: true };
  } else if (state) {
    proof = state === "succeeded" ? "Unresolved" : "Pending";
  } else if (proof === "Busy" && earlier !== "none") {
    proof = "Inconclusive";
  }

  const [rule, isReplay] = [ruleOf(proof), headers.get("Idempotency-Replayed") === "true"];
  const isStored = isReplay || headers.has("Ringfence-Outcome");
  if (isStored)
    Object.assign(rule, { coversEarlier: true, keepsKey: rule.keepsKey && !isReplay, isLost: false });
  return apply(rule, earlier, isConflict, isStored);
}

function apply(
  rule: ReturnType<typeof ruleOf>,
  earlier: Earlier,
  isConflict: boolean,
  isStored: boolean,
): Verdict {
  const [isUnknown, isUnsettled] = [rule.effect === "Unknown", earlier === "lost" && !rule.coversEarlier];
  let key: Verdict["key"] = "free";
  if (isUnsettled || (isUnknown && rule.keepsKey)) key = "open";
  else if (rule.keepsKey || (earlier === "pending" && !rule.coversEarlier)) key = "pending";
  return {
    evidence: isUnknown ? "unknown" : "rejected",
    key,
    needsResend: rule.isLost || isUnsettled,
    isConflict: isConflict && !isUnknown,
    bindsKey: !isStored && (earlier === "lost" || rule.effect === "NoneIfOnlyCopy"),
    isStored,
  };
}

/** Throws if the body is truncated. */
async function membersOf(response: Response): Promise<Members> {
  const isJson = response.status >= 400 && response.headers.get("Content-Type")?.includes("json");
  return isJson ? (Object(parseJson(await response.clone().text())) as Members) : {};
}

function codeAndProof(
  { status, headers }: Response,
  { error, field }: Members,
): { code?: string; proof: Proof } {
  const code = headers.get("Ringfence-Error");
  if (code) return { code, proof: entryOf(code)?.[2] ?? "Inconclusive" };

  // An application's own error can have a member `error` too.
  const entry = entryOf(error);
  if (entry?.[0] !== status) return { proof: proofOfStatus(status) };
  // A guard checks the grant before it takes a lock, so no other send has caused this error.
  return { code: error as string, proof: error === "busy" && field === "grant" ? "Unavailable" : entry[1] };
}

function entryOf(code: unknown): readonly [status: number, guard: Proof, gateway: Proof] | undefined {
  return typeof code === "string" && Object.hasOwn(CODES, code)
    ? CODES[code as keyof typeof CODES]
    : undefined;
}

function proofOfStatus(status: number): Proof {
  return STATUSES.findLast(([first]) => first <= status)?.[1] ?? "Inconclusive";
}

function ruleOf(proof: Proof) {
  const [effect, coversEarlier, keepsKey, isLost, isWaitable] = RULES[proof];
  return { effect, coversEarlier, keepsKey, isLost, isWaitable };
}

/** Returns whether a proxy gives this status in place of a response that it has lost. */
export function isLostStatus(status: number): boolean {
  return ruleOf(proofOfStatus(status)).isLost;
}

/** Returns whether a later resend under the same key can clear an error of the gateway. */
export function isWaitable({ headers }: Response): boolean {
  const entry = entryOf(headers.get("Ringfence-Error"));
  return entry !== undefined && ruleOf(entry[2]).isWaitable;
}
