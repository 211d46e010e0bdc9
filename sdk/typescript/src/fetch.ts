import { randomUUID } from "node:crypto";
import { ConfigurationError, isError, messageOf, OutcomeUnknown } from "./errors.js";
import { replaceRejected } from "./keys/rejected.js";
import { WAITABLE } from "./keys/usage.js";
import { WriteKeys } from "./keys/writes.js";
import { Lease } from "./lease/lease.js";
import { Attempt } from "./once/attempt.js";
import { noteWrite } from "./once/invocation.js";
import { rejectUnknown } from "./options.js";
import type { Run } from "./run.js";
import { checkDuration, now, sleep } from "./time.js";
import { parseJson } from "./transport/wire.js";

type Fetch = typeof globalThis.fetch;
type Prepared = RequestInit & {
  method: string;
  headers: Headers;
  body: ArrayBuffer | null;
  signal?: AbortSignal;
};

const READS = ["GET", "HEAD", "OPTIONS"];

/** The options of `guardFetch`. For a private CA, set `NODE_EXTRA_CA_CERTS`. */
export interface FetchOptions {
  /** The function to wrap. Default: the global `fetch`. */
  fetch?: Fetch;
}

/** The options of `gatewayFetch`. */
export interface GatewayOptions extends FetchOptions {
  /** The gateway, and the base of relative URLs. Default: `RINGFENCE_GATEWAY_URL`. */
  url?: string;
  /** Time for which to resend a request that awaits approval, another write, a lease or a leader. Default: 0. */
  waitMs?: number;
  /**
   * Whether to add an `Idempotency-Key` to a request that has none. Default: true.
   *
   * Without a key, the upstream must be in transparent mode, and the gateway recognizes a retry by its content.
   */
  addKey?: boolean;
}

/**
 * Returns a `fetch` that adds the headers of a lease or attempt to writes, and throws `LeaseLost` after a loss.
 *
 * With a lease, a write without an `Idempotency-Key` gets a new one, which under an assignment derives from the job.
 * If its response is lost or is a server error, the next equal write under that lease is its retry and has the same key.
 * With an attempt, every call has the attempt's key, so make one write in each run-once function.
 *
 * A write does not follow redirects, because that would send the grant to another host.
 */
export function guardFetch(
  source: Lease | Attempt,
  { fetch = globalThis.fetch, ...rest }: FetchOptions = {},
): Fetch {
  rejectUnknown(rest);
  const keys = keysOf(source);
  return async (input, init) => {
    const method = init?.method ?? (isRequest(input) ? input.method : "GET");
    if (READS.includes(method.toUpperCase())) return fetch(input, init);
    const [url, request] = await prepare(input, init);
    for (const [name, value] of Object.entries(headersOf(source))) request.headers.set(name, value);
    return withKey(keys, url, request, () => send(fetch, url, request));
  };
}

/**
 * Returns a `fetch` that calls a gateway with the run's credential, and rejects any other origin.
 *
 * It chooses keys as `guardFetch` does. Given a lease, it uses that lease's run, and throws `LeaseLost` after a loss.
 */
export function gatewayFetch(source: Run | Lease, options: GatewayOptions = {}): Fetch {
  const {
    url: base = process.env.RINGFENCE_GATEWAY_URL,
    waitMs = 0,
    addKey = true,
    fetch = globalThis.fetch,
    ...rest
  } = options;
  rejectUnknown(rest);
  checkDuration("waitMs", waitMs);
  if (!base || !/^https?:/.test(base) || !URL.canParse(base))
    throw new ConfigurationError(
      "the gateway's URL is missing or invalid; pass `url` or set RINGFENCE_GATEWAY_URL",
    );
  const gateway = new URL(base).origin;
  const run = source instanceof Lease ? source.run : source;
  const keys = keysOf(run);
  return async (input, init) => {
    const [url, request] = await prepare(isRequest(input) ? input : new URL(input, base), init);
    const { origin } = new URL(url);
    if (origin !== gateway)
      throw new ConfigurationError(`${origin} is not the gateway ${gateway}; use a plain fetch for it`);
    request.headers.set("Authorization", `Bearer ${run.token}`);
    if (source instanceof Lease) source.check();
    const exchange = () => sendUntil(now() + waitMs, fetch, url, request);
    if (!addKey) return exchange();
    const job = !request.headers.has("Idempotency-Key") && keys.job;
    return withKey(
      keys,
      url,
      request,
      job ? () => replaceRejected(run, job, request.headers, exchange) : exchange,
    );
  };
}

/** An attempt has no keys to share, and neither has a plain object that stands in for a lease or a run. */
function keysOf(source: Run | Lease | Attempt): WriteKeys {
  return "keys" in source ? source.keys : new WriteKeys();
}

/** Avoids `headers()`, which counts as a write even for a preview. */
function headersOf(source: Lease | Attempt): Record<string, string> {
  if (source instanceof Attempt) return source.peekHeaders();
  return source instanceof Lease ? { "Ringfence-Grant": source.grant } : (source as Lease).headers();
}

function isWrite({ method, headers }: Prepared): boolean {
  return !READS.includes(method) && headers.get("Ringfence-Preview") !== "true";
}

function withKey(
  keys: WriteKeys,
  url: string,
  request: Prepared,
  exchange: () => Promise<Response>,
): Promise<Response> {
  if (isWrite(request)) return keys.send(url, request, exchange);
  // Reads need a key too under `every_call` approval.
  if (!request.headers.has("Idempotency-Key")) request.headers.set("Idempotency-Key", randomUUID());
  return exchange();
}

async function sendUntil(deadline: number, fetch: Fetch, url: string, request: Prepared): Promise<Response> {
  for (;;) {
    const response = await send(fetch, url, request);
    if (!WAITABLE.includes(response.headers.get("Ringfence-Error") ?? "") || now() >= deadline)
      return response;
    await response.body?.cancel();
    const pauseMs = (Number(response.headers.get("Retry-After")) || 1) * 1000;
    await sleep(Math.min(pauseMs, deadline - now()), request.signal);
  }
}

/** Buffers the body so that a resend is identical. */
async function prepare(input: Parameters<Fetch>[0], init?: RequestInit): Promise<[string, Prepared]> {
  const request = new Request(isRequest(input) ? await adopt(input, init) : input, init);
  const { method, headers } = request;
  const body = request.body && (await request.arrayBuffer());
  const signal = init?.signal ?? (isRequest(input) ? input.signal : undefined);
  // Following a redirect would forward the grant to any host.
  return [request.url, { ...init, method, headers, body, signal, redirect: "manual" }];
}

/** Also recognizes the `Request` of the undici package, which is not the global class. */
function isRequest(input: Parameters<Fetch>[0]): input is Request {
  return typeof input === "object" && "method" in input;
}

/** Converts another implementation's request, which the global `Request` would take for a URL. */
async function adopt(request: Request, init?: RequestInit): Promise<Request> {
  const { url, method, headers } = request;
  const body = request.body && init?.body == null ? await request.arrayBuffer() : null;
  return new Request(url, { method, headers: [...headers], body });
}

async function send(fetch: Fetch, url: string, request: Prepared): Promise<Response> {
  request.signal?.throwIfAborted();
  if (isWrite(request)) noteWrite();
  try {
    return await fetch(url, request);
  } catch (cause) {
    if (READS.includes(request.method)) throw cause;
    const header = request.headers.get("Idempotency-Key") ?? undefined;
    const key = header?.startsWith('"') ? (parseJson(header) as string | undefined) : header;
    // The message of `fetch` itself is only "fetch failed".
    const reasons = isError(cause) && cause.cause ? [cause, cause.cause] : [cause];
    const what = `${request.method} ${new URL(url).pathname} (${reasons.map(messageOf).join(": ")})`;
    const advice = header ? "retry with the same Idempotency-Key" : "check the upstream before you retry";
    throw new OutcomeUnknown(`the outcome of ${what} is unknown; ${advice}`, { key, cause });
  }
}
