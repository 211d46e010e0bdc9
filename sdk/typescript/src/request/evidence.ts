/** What a response or an error proves about the effect of a write. */
import type { Problem } from "../common/types.js";
import { parseJson } from "../transport/wire.js";

/**
 * - `done`: the target has a success for the key, from this request or an earlier one.
 * - `rejected`: this request had no effect. An earlier one may still arrive.
 * - `spent`: the key belongs to another request, which had no effect.
 * - `unknown`: the write may have taken effect, or may still do so.
 */
export type Evidence = "done" | "rejected" | "spent" | "unknown";

const KEY_ERRORS = ["fingerprint_conflict", "key_retired", "answer_too_large"];
const OPEN_ERRORS = ["operation_in_progress", "outcome_unknown"];
/** An unguarded route can redirect after its effect, and a proxy can give up on a request that is still executing. */
const INCONCLUSIVE_STATUSES = [302, 303, 408, 499];

const unsent = new WeakSet<object>();

/** Notes that an error came before any part of its request had left. */
export function markUnsent<T>(error: T): T {
  unsent.add(Object(error) as object);
  return error;
}

const rejections = new WeakSet<Response>();

/** Notes that a server error shows no effect, because it is the response to a write's only copy. */
export function markRejected(response: Response): void {
  rejections.add(response);
}

export function evidenceOfError(error: unknown): Evidence {
  return unsent.has(error as object) ? "rejected" : "unknown";
}

export function isSuccess({ ok, status, headers }: Response): boolean {
  const state = headers.get("Ringfence-State");
  if (state) return state === "succeeded" && !headers.has("Ringfence-Error");
  return ok || (status < 400 && headers.has("Ringfence-Outcome"));
}

export async function evidenceOf(response: Response): Promise<Evidence> {
  if (isSuccess(response)) return "done";
  const { status, headers } = response;
  const problem = await problemOf(response).catch(() => undefined);
  if (!problem) return "unknown";

  const { error = "" } = problem;
  const state = problem.state ?? headers.get("Ringfence-State");
  if (OPEN_ERRORS.includes(error) || state === "running" || state === "unknown") return "unknown";
  if (KEY_ERRORS.includes(error)) {
    if (!state) return "unknown";
    return state === "succeeded" ? "done" : "spent";
  }

  // The gateway reports an SSH command or MCP tool that failed midway with 422 or 200.
  if (headers.has("Ringfence-State")) return status === 422 || response.ok ? "unknown" : "rejected";
  if (headers.has("Ringfence-Error") || rejections.has(response)) return "rejected";
  return status >= 500 || INCONCLUSIVE_STATUSES.includes(status) ? "unknown" : "rejected";
}

/** Returns the members of an error. If a preset has given it another format, only `error` remains. */
export async function problemOf(response: Response): Promise<Partial<Problem>> {
  const { status, headers } = response;
  const isProblem = status >= 400 && headers.get("Content-Type")?.includes("problem+json");
  const body = isProblem ? parseJson(await response.clone().text()) : {};
  return { error: headers.get("Ringfence-Error") ?? undefined, ...(body as object) };
}

/**
 * Returns the IDs of the resources that a guard's 412 or 428 names, such as `["product/7"]`. The list is empty for any
 * other response. Call it before you read the response's body, and pass the IDs to `guardFetch` as `rereads`.
 */
export async function resourcesToRead(response: Response): Promise<string[]> {
  if (response.bodyUsed && [412, 428].includes(response.status))
    throw new TypeError("the body of the response has been read; call `resourcesToRead` before that");
  const { error, resources } = (await problemOf(response).catch(() => undefined)) ?? {};
  const isConflict = error === "stale_version" || error === "precondition_required";
  return isConflict && Array.isArray(resources) ? resources.map(String) : [];
}

/** Returns a copy of an error, with a remedy that only the client knows added to its problem. */
export async function withAdvice(response: Response, advice: string): Promise<Response> {
  const problem = (await response.json()) as Partial<Problem>;
  const { status, statusText, url } = response;
  const headers = new Headers(response.headers);
  for (const name of ["Content-Encoding", "Content-Length"]) headers.delete(name);

  const body = JSON.stringify({ ...problem, detail: [problem.detail, advice].filter(Boolean).join("; ") });
  return Object.defineProperty(new Response(body, { status, statusText, headers }), "url", { value: url });
}
