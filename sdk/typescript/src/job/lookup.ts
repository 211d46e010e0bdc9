/** The request with which a worker asks a guarded service which of the job's writes it has. */
import { isError, messageOf, Unavailable } from "../common/errors.js";
import { debugJob } from "../common/log.js";
import { backoffMs, now, sleep } from "../common/time.js";
import type { OperationState } from "../common/types.js";
import type { TakenLease } from "../lease.js";
import { problemOf } from "../request/evidence.js";
import type { Fetch } from "../request/prepare.js";
import { type Part, split } from "../request/route.js";
import { parseUrl } from "../request/url.js";
import { guardOf } from "./events.js";

const RETRY_FOR_MS = 3000;
/** A guard first waits for any write of an earlier holder that is still open. */
const TIMEOUT_MS = 30_000;
const TLS_ERROR = /CERT|SSL|TLS|UNABLE_TO_VERIFY/;

export interface LookupRecord {
  state: OperationState;
  status?: number | null;
  headers?: [string, string][] | null;
  /** In base64. */
  body?: string | null;
}

export interface LookupResult {
  /** Whether the route is guarded, and now rejects the grants of earlier attempts. */
  fenced: boolean;
  records: Map<string, LookupRecord>;
  guard?: string;
}

/** Everything besides its URL that decides where a request arrives. */
export interface Access {
  // A program that loads the DOM's types has a `RequestInit` without this member.
  dispatcher?: RequestInit extends { dispatcher?: infer Dispatcher } ? Dispatcher : never;
  fetch: Fetch;
  parts: Part[];
}

/** Returns `undefined` if the service does not answer lookups. Throws `Unavailable` if it is unreachable. */
export async function lookUp(
  lease: TakenLease,
  target: string,
  access: Access,
  { keys, responses = false, isPatient = true }: { keys: string[]; responses?: boolean; isPatient?: boolean },
): Promise<LookupResult | undefined> {
  const [method, url] = target.split(" ") as [string, string];
  let deadline = now() + (isPatient ? RETRY_FOR_MS : 0);

  for (let failures = 0; ; failures++) {
    // A guard accepts no lookup with the grant of a frozen lease.
    if (lease.isFrozen && (await lease.outwaitFreeze())) deadline = now() + RETRY_FOR_MS;

    const timeout = new AbortController();
    // `AbortSignal.timeout` would keep its timer for long after the response.
    const timer = setTimeout(() => timeout.abort(new Error("the lookup timed out")), TIMEOUT_MS).unref();
    try {
      return await send(lease, url, access, JSON.stringify({ method, keys, responses }), timeout.signal);
    } catch (cause) {
      lease.checkHeld();
      const reason = (isError(cause) && cause.cause) || cause;
      // The message can quote the query, and with it a credential.
      const problem = messageOf(reason).replace(/\?\S+/g, "");
      debugJob(lease, "a lookup at %s has failed (%s)", url, problem);

      if (isError(reason) && "code" in reason && TLS_ERROR.test(String(reason.code))) {
        const advice = "set NODE_EXTRA_CA_CERTS, or pass a `fetch` with the service's certificates to `take`";
        throw new Unavailable(
          "unavailable",
          `cannot ask ${url} about the job's writes (${problem}); ${advice}`,
          { cause },
        );
      }
      if (now() >= deadline) {
        const message = `cannot ask ${url} about the job's writes (${problem}); retry once it is reachable`;
        throw new Unavailable("unavailable", message, { cause });
      }
    } finally {
      clearTimeout(timer);
    }
    await sleep(backoffMs(failures), lease.signal);
  }
}

export function originOf(target: string): string {
  return parseUrl(target.slice(target.indexOf(" ") + 1)).origin;
}

async function send(
  lease: TakenLease,
  url: string,
  { fetch, dispatcher, parts }: Access,
  lookup: string,
  signal: AbortSignal,
): Promise<LookupResult | undefined> {
  const route = split(parts);
  // A wrapper that spreads the headers would drop those of a `Headers` object.
  const headers = {
    ...Object.fromEntries(route.headers),
    "Ringfence-Lookup": lookup,
    "Ringfence-Grant": lease.grant,
    "Cache-Control": "no-cache, no-store",
  };
  const query = route.query.length > 0 ? `?${route.query.join("&")}` : "";
  const init = { ...(dispatcher && { dispatcher }), method: "GET", headers, signal };
  const response = await fetch(url + query, { ...init, redirect: "manual" });

  if (response.headers.get("Ringfence-Outcome") === "lookup") {
    const { fenced, records } = (await response.json()) as {
      fenced: boolean;
      records: Record<string, LookupRecord>;
    };
    return { fenced, records: new Map(Object.entries(records)), guard: guardOf(response) };
  }

  const { error, retryable } = await problemOf(response);
  response.body?.cancel().catch(() => {});
  const { status } = response;
  const failure = new Error(`the lookup got ${status} ${error ?? response.statusText}`);
  const isTemporary = (status >= 499 && status !== 501) || status === 408 || status === 429 || retryable;
  if (isTemporary || error === "grant_expired") throw failure;

  debugJob(lease, "%s does not answer lookups (%s)", url, failure.message);
  return undefined;
}
