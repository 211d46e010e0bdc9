/** What a response or an error proves about the effect of a write. */
import type { Problem } from "../common/types.js";
import { parseJson } from "../transport/wire.js";
import { type Earlier, type Evidence, verdictOf } from "./verdict.js";

export { type Evidence, isSuccess } from "./verdict.js";

const unsent = new WeakSet<object>();

/** Notes that an error came before any part of its request had left. */
export function flagUnsent<T>(error: T): T {
  unsent.add(Object(error) as object);
  return error;
}

const onlySends = new WeakSet<Response>();

/** Notes that the SDK has followed every send of a write, and that this is the response to the only one. */
export function noteOnlySend(response: Response): void {
  onlySends.add(response);
}

/** Returns what is known of other sends of a request that is not a retry. */
export function earlierSendOf(response: Response): Earlier {
  return onlySends.has(response) ? "none" : "unseen";
}

export function evidenceOfError(error: unknown): Evidence {
  return unsent.has(error as object) ? "rejected" : "unknown";
}

export async function evidenceOf(response: Response): Promise<Evidence> {
  return (await verdictOf(response, earlierSendOf(response))).evidence;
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
