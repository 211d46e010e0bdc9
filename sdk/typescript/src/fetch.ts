import { randomUUID } from "node:crypto";
import { ConfigurationError } from "./common/errors.js";
import { rejectUnknown } from "./common/options.js";
import { checkDuration, now, sleep } from "./common/time.js";
import { observers } from "./job/observer.js";
import { checkNotRefused } from "./job/refusals.js";
import { checkStepRun, noteRequest, runningStep } from "./job/step.js";
import { WriteKeys } from "./keys/writes.js";
import type { Lease } from "./lease.js";
import { isLease } from "./lease/brand.js";
import { Attempt } from "./once/attempt.js";
import { warnIfBlockedByCaller } from "./once/nesting.js";
import {
  isPreparedRead,
  isRead,
  type OutgoingRequest,
  outgoingOf,
  type ReadTest,
} from "./request/classify.js";
import { problemOf } from "./request/evidence.js";
import { forMcpClient } from "./request/json-rpc.js";
import {
  type Fetch,
  type FetchInput,
  isMcp,
  isRequest,
  isWrite,
  methodOf,
  prepare,
  type Prepared,
  READS,
  release,
} from "./request/prepare.js";
import { readsOf, type WritePositions, WriteReads } from "./request/reads.js";
import { fetchEachHop } from "./request/redirects.js";
import { type Adapter, send, withBody } from "./request/send.js";
import { refuseOtherWrite, tries } from "./request/tries.js";
import { isWaitable } from "./request/verdict.js";
import type { Rereader, RunWriter } from "./request/writers.js";
import { Try } from "./retry/try.js";
import type { Run } from "./run.js";

/** The tries of `retryOnConflict`, by the `fetch` that each has given to its function. */
const triesByFetch = new WeakMap<Fetch, Try>();

/** The options of `guardFetch`. For a private CA, set `NODE_EXTRA_CA_CERTS`. */
export interface FetchOptions {
  /** The function to wrap. Default: the global `fetch`. */
  fetch?: Fetch;
  /** After `lease.resume()`, the name under which later attempts see these writes. Default: none. */
  name?: string;
  /**
   * In a step, time to wait for an approver if a rule requires one. The write then throws `ApprovalPending`, and a
   * denied one throws `ApprovalDenied`. Default: 0.
   */
  waitMs?: number;
  /** Whether a step requests that approval. If not, the write gets the guard's `409 approval_required`. Default: true. */
  requestApproval?: boolean;
  /**
   * Whether a request is a read, such as a search by POST. It then needs no step, is not recorded, and has neither a
   * grant nor a key, so a guarded write route rejects it. Default: false.
   *
   * A function, such as `isGraphqlRead` or that of `mcpReads`, decides for each request other than a GET, HEAD or OPTIONS.
   * The `fetch` then also works inside `Lease.retryOnConflict`, so that a client can stay connected.
   */
  read?: boolean | ((request: OutgoingRequest) => boolean);
  /**
   * Makes the function one try of one task. Pass the IDs from `resourcesToRead` for all earlier tries, at first none.
   * Once the function has read such a resource at its own URL, its writes are checked against that read. They also
   * conflict with the run's concurrent writes. `Lease.retryOnConflict` needs no such list. Default: tasks can share the
   * function.
   */
  rereads?: Iterable<string>;
}

/** The options of `gatewayFetch`. */
export interface GatewayOptions extends Omit<FetchOptions, "requestApproval" | "read" | "rereads"> {
  /** The gateway, and the base of relative URLs. Default: `RINGFENCE_GATEWAY_URL`. */
  url?: string;
  /** Time for which to resend a request that awaits approval, another write, a lease or a leader. Default: 0. */
  waitMs?: number;
  /**
   * Whether to add an `Idempotency-Key` to a request that has none. A job's writes always get one. Default: true.
   *
   * Without a key, the upstream must be in transparent mode, and the gateway recognizes a retry by its content.
   */
  addKey?: boolean;
}

/**
 * Returns a `fetch` that adds the headers of a lease or attempt to writes, and throws `LeaseLost` after a loss.
 * A read gets only `Ringfence-Read: true`, which asks for a read position. If a guard finds the grant outdated, as after a
 * change of policy, the lease is renewed at once and the write is resent.
 *
 * The run remembers those positions, so a write gets 412 if someone else has changed one of its rows since the run first
 * read from that service. `Lease.retryOnConflict` resolves such conflicts, and its `fetch` can be the `source` here.
 *
 * Without that call, read each resource from `resourcesToRead` at its own URL, and decide again. Those reads count only
 * for the retry that follows them in the same async function. A PUT or PATCH with the rejected body then passes, unless
 * it changes a column that the other writer has changed. To overwrite that, set `If-Match` to the new read's ETag. A write
 * with its own `Ringfence-Read-Position`, `If-Match` or `If-None-Match` gets no remembered position.
 *
 * The run's own writes conflict too once several tasks may have read a resource: after a write has followed two reads
 * of it, or has overlapped a read or a write. A loop that polls between its saves avoids that with `retryOnConflict`.
 *
 * The order of requests does not show several tasks if they build on the same read or on lists, and their writes do not
 * overlap. Neither does it if a helper awaits something else before it sends a request, or if a task saves twice
 * what it has read in an earlier step. Use `retryOnConflict` there, or give each task its own `rereads`.
 *
 * With a lease, a write without an `Idempotency-Key` gets a new one. If its response is lost, is cut off in its first MiB
 * or is a server error, an equal write that comes next is its retry and has the same key. After another write or under
 * another lease of the run, the equal write throws `InvalidRequest` unsent. Send it with that error's `key` to retry, or
 * with a new key.
 * JSON-RPC calls are compared without their `id` and `_meta`.
 * With an attempt, every call has the attempt's key, so make one write in each run-once function.
 *
 * A request with another tenant header, such as `X-Tenant`, is a new write. One with another shard, region or host
 * header, or another value of one that a job lists in `routing`, throws `InvalidRequest`. One with another credential
 * still counts as equal, so set the keys yourself if that selects the tenant.
 *
 * In a job, a write throws `StepError` unless it is inside `lease.step` or follows `lease.resume`.
 *
 * A write does not follow redirects, because that would send the grant to another host. A streamed body over 8 MiB goes
 * through a temporary file. Node's `fetch` still keeps a copy in memory unless you pass `redirect: "error"`.
 */
export function guardFetch(
  source: Lease | Attempt | Fetch,
  {
    fetch = globalThis.fetch,
    name,
    waitMs = 0,
    requestApproval = true,
    read = false,
    rereads,
    ...rest
  }: FetchOptions = {},
): Fetch {
  rejectUnknown(rest);
  checkDuration("waitMs", waitMs);
  const [holder, given] = holderOf(source);
  if (given && rereads !== undefined)
    throw new TypeError("`retryOnConflict` counts every read of its function; remove `rereads`");
  const lease = holder instanceof Attempt ? holder.lease : holder;
  // A plain object can stand in for a lease or a run.
  const keys = lease.run?.keys ?? new WriteKeys();
  const worker = isLease(holder) ? holder.worker : undefined;
  const reads = readsOf(lease.run ?? lease);
  const rereader = rereads === undefined ? undefined : rereaderOf(reads.writers, rereads);
  const adapterOf = (current?: Try, positions?: WritePositions): Adapter => ({
    isGateway: false,
    approvalWaitMs: requestApproval ? waitMs : undefined,
    fetch,
    name,
    lease,
    async send(request) {
      // A job records the write first, so the grant may have been renewed meanwhile.
      if (worker) request.init.headers.set("Ringfence-Grant", lease.grant);
      const attempt = holder instanceof Attempt ? holder : worker?.runOnceAttempt;
      positions?.prepare(request);
      const exchange = () =>
        send(fetch, request, attempt?.rejections, positions, isLease(lease) ? lease : undefined);
      if (!current) return runningStep(lease.run) ? exchange() : withBody(request, await exchange());
      return current.exchange(request, () => {
        request.init.headers.set("Ringfence-Grant", lease.grant);
        return exchange();
      });
    },
  });

  const callerOf = () => ({ rereader, step: runningStep(lease.run)?.reads });
  const currentTry = () => given ?? (typeof read === "function" ? enclosingTry(lease.run) : undefined);

  const sendRead: Fetch = (input, init) => {
    const [method, enclosing] = [methodOf(input, init), currentTry()];
    const current = given ?? (enclosing?.hasEnded ? undefined : enclosing);
    const isQuery = typeof read === "function" && !READS.includes(method);
    const headers = readHeaders(
      init?.headers ?? (isRequest(input) ? input.headers : {}),
      read === true || isQuery,
    );
    const [first, began] = [isRequest(input) ? input.url : String(input), reads.order.tick()];
    const reader = current ? {} : reads.beginRead({ ...callerOf(), isQuery });
    return fetchEachHop(fetch, input, { ...init, headers }, (url, response, isLast) => {
      observers.getStore()?.onResponse(method, isLast ? first : url, response, false);
      if (current) current.noteRead(url, response, began);
      else reads.noteRead(url, response, reader, began);
    });
  };

  const sendWrite: SendWrite = async (input, init, prepared) => {
    const [current, caller] = [currentTry(), callerOf()];
    const mayWrite = isWrite(input, init);
    if (mayWrite) checkStepRun(lease.run);
    if (mayWrite && !current) refuseOtherWrite(lease.run);
    if (read && !current) reads.unjoinedWrites++;
    const attempt = worker?.runOnceAttempt;
    const isRecorded = worker && !attempt && mayWrite;
    // A tool call has the positions of its conversation.
    const positions = observers.getStore()
      ? undefined
      : (current?.newWrite() ?? new WriteReads(reads, caller));
    const adapter = adapterOf(current, positions);

    const write = async (preparing: Promise<Prepared>) => {
      if (isRecorded) return worker.write(adapter, preparing);
      const request = await preparing;
      for (const header of Object.entries(headersOf(attempt ?? holder))) request.init.headers.set(...header);
      return withKey(keys, adapter, request, () => adapter.send(request));
    };
    const sending = releasing(afterFreeze(lease, prepared ?? prepare(input, init)), (preparing) =>
      current && mayWrite ? current.write(false, preparing, write) : write(preparing),
    );
    positions?.end(await sending.catch((error: unknown) => positions.noteFailure(error)));
    return read && isMcp(input, init) ? forMcpClient(await sending) : sending;
  };

  return async (input, init) => {
    noteRequest();
    const job = lease.run?.worker;
    if (job?.moves.isDeclared) job.checkAddress(isRequest(input) ? input.url : String(input));

    if (READS.includes(methodOf(input, init))) return sendRead(input, init);
    init = withHeaders(init);
    if (typeof read !== "function") return read ? sendRead(input, init) : sendWrite(input, init);
    const outgoing = outgoingOf(input, init);
    if (outgoing) return isRead(read, outgoing) ? sendRead(input, init) : sendWrite(input, init);

    const deciding = sendAfterBody(read, input, init, sendRead, sendWrite);
    for (const each of [runningStep(lease.run), currentTry()]) each?.waitFor(deciding);
    return (await deciding).sending;
  };
}

type SendWrite = (input: FetchInput, init?: RequestInit, prepared?: Promise<Prepared>) => Promise<Response>;

/** Reads a body for the function of `read`. Settles once the request has begun as a read or as a write. */
async function sendAfterBody(
  test: ReadTest,
  input: FetchInput,
  init: RequestInit | undefined,
  sendRead: Fetch,
  sendWrite: SendWrite,
): Promise<{ sending: Promise<Response> }> {
  const preparing = prepare(input, init);
  const request = await preparing.catch(() => undefined);
  if (!request || !isPreparedRead(test, request)) return { sending: sendWrite(input, init, preparing) };
  const redirect = init?.redirect ?? (isRequest(input) ? input.redirect : "follow");
  return { sending: sendRead(request.url, { ...request.init, redirect }) };
}

/** Returns the try of this run that has led to the caller. If it has ended, it refuses a write. */
function enclosingTry(run: Run | undefined): Try | undefined {
  const current = tries.getStore();
  return current instanceof Try && current.lease.run === run ? current : undefined;
}

/**
 * Returns a `fetch` that calls a gateway with the run's credential, and rejects any other origin.
 *
 * It chooses keys as `guardFetch` does. Given a lease, it uses that lease's run, and throws `LeaseLost` after a loss.
 * In a job, a write outside the write set throws `Forbidden`. A POST that its route declares as a read
 * needs no step. Inside `Lease.retryOnConflict`, pass that call's `fetch` as the `source`.
 */
export function gatewayFetch(source: Run | Lease | Fetch, options: GatewayOptions = {}): Fetch {
  const {
    url: base = process.env.RINGFENCE_GATEWAY_URL,
    waitMs = 0,
    addKey = true,
    fetch = globalThis.fetch,
    name,
    ...rest
  } = options;
  rejectUnknown(rest);
  checkDuration("waitMs", waitMs);
  if (!base || !/^https?:/.test(base) || !URL.canParse(base))
    throw new ConfigurationError(
      "the gateway's URL is missing or invalid; pass `url` or set RINGFENCE_GATEWAY_URL",
    );
  const gateway = new URL(base).origin;
  const [holder, current] = holderOf(source);
  const [run, lease] = isLease(holder) ? [holder.run, holder] : [holder];
  const { keys = new WriteKeys(), worker } = run;
  const adapter: Adapter = {
    isGateway: true,
    fetch,
    name,
    lease,
    async send(request) {
      lease?.checkHeld();
      request.init.headers.set("Authorization", `Bearer ${run.token}`);
      if (current) request.init.headers.set("Ringfence-Call", current.callHeader);
      const sendOnce = () => sendUntil(now() + waitMs, fetch, request);
      const exchange = () => current?.exchange(request, sendOnce) ?? sendOnce();

      let response = await exchange();
      while (
        worker &&
        (await mayBeFrozen(response)) &&
        (await worker.lease.outlastFreeze(request.init.signal))
      ) {
        await response.body?.cancel();
        worker.lease.checkHeld();
        response = await exchange();
      }
      // A step records its write, and a try resends it.
      if (!current && !runningStep(run) && isWrite(request.url, request.init))
        await withBody(request, response);
      observers.getStore()?.onResponse(request.init.method, request.url, response, true);
      return response;
    },
  };

  return async (input, init) => {
    noteRequest();
    const url = new URL(isRequest(input) ? input.url : input, base);
    if (url.origin !== gateway)
      throw new ConfigurationError(`${url.origin} is not the gateway ${gateway}; use a plain fetch for it`);
    init = withHeaders(init);
    const mayWrite = isWrite(input, init);
    if (mayWrite) checkStepRun(run);
    if (mayWrite && !current) refuseOtherWrite(run);
    const isRecorded = worker && mayWrite;

    const write = async (preparing: Promise<Prepared>) => {
      if (isRecorded && isMcp(input, init)) return worker.sendMcp(adapter, preparing);
      if (isRecorded) return worker.write(adapter, preparing);
      const request = await preparing;
      // A route can declare a GET as a write.
      const exchange = () =>
        adapter.send(request).then((response) => (worker ? checkNotRefused(request, response) : response));
      lease?.checkHeld();
      if (!addKey) {
        if (isWrite(url, request.init)) keys.noteWrite();
        return exchange();
      }
      return withKey(keys, adapter, request, exchange);
    };
    const prepared = prepare(isRequest(input) ? input : url, init);
    return releasing(isRecorded ? afterFreeze(worker.lease, prepared) : prepared, (preparing) =>
      current && mayWrite ? current.write(true, preparing, write) : write(preparing),
    );
  };
}

/** Returns the `fetch` for the function of `retryOnConflict`. @internal */
export function fetchOfTry(current: Try): Fetch {
  const fetch: Fetch = (input, init) => guarded(input, init);
  triesByFetch.set(fetch, current);
  const guarded = guardFetch(fetch);
  return fetch;
}

function holderOf<Holder extends object>(source: Holder | Fetch): [Holder | Lease, Try?] {
  if (typeof source !== "function") return [source];
  const current = triesByFetch.get(source);
  if (current) return [current.lease, current];
  throw new TypeError(
    "the source must be a lease, or the `fetch` that `retryOnConflict` has given to its function; pass any other as " +
      "the option `fetch`",
  );
}

function rereaderOf(writers: RunWriter, rereads: Iterable<string>): Rereader {
  const ids = typeof rereads === "object" && Symbol.iterator in rereads ? [...rereads] : undefined;
  if (!ids?.every((id) => typeof id === "string"))
    throw new TypeError(
      "`rereads` must be a list of resource IDs, as from `await resourcesToRead(response)`",
    );

  const reader = writers.newRereader();
  reader.expect(ids);
  return reader;
}

/** A guard gives a read position to any request with a `Ringfence-` header. */
function readHeaders(own: NonNullable<RequestInit["headers"]>, dropsKey: boolean): RequestInit["headers"] {
  const isPlain = !(Symbol.iterator in own);
  const pairs = isPlain ? Object.entries(own as Record<string, string>) : [...new Headers(own)];
  const kept = pairs.filter(([name]) => !dropsKey || name.toLowerCase() !== "idempotency-key");
  kept.push(["Ringfence-Read", "true"]);
  // A program's own `fetch` may spread the plain object that its caller has passed.
  return isPlain ? Object.fromEntries(kept) : new Headers(kept);
}

/** The headers are read several times, but can be an iterator. */
function withHeaders(init?: RequestInit): RequestInit | undefined {
  return init?.headers && Symbol.iterator in init.headers && "next" in init.headers
    ? { ...init, headers: new Headers(init.headers) }
    : init;
}

/** Holds a write back during a freeze. A job has not recorded it yet, so its outcome stays known if the worker dies. */
function afterFreeze(lease: Lease, preparing: Promise<Prepared>): Promise<Prepared> {
  if (!lease.isFrozen) return preparing;
  return preparing.then(async (request) => {
    await lease.outwaitFreeze(request.init.signal).catch(async (error: unknown) => {
      await release(request);
      throw error;
    });
    return request;
  });
}

/** A preset's error has no field, so only a new grant shows whether a freeze has caused it. */
async function mayBeFrozen(response: Response): Promise<boolean> {
  if (response.headers.get("Ringfence-Error") !== "forbidden") return false;
  const { field, category } = await problemOf(response);
  return field === "freeze" || !category;
}

/** Calls `use` before the body has been read, so that a step learns of a write that its function does not await. */
async function releasing(
  preparing: Promise<Prepared>,
  use: (preparing: Promise<Prepared>) => Promise<Response>,
): Promise<Response> {
  const prepared = preparing.catch(() => undefined);
  try {
    return await use(preparing);
  } finally {
    const request = await prepared;
    if (request) await release(request);
  }
}

/** Avoids `headers()`, which counts as a write even for a preview. */
function headersOf(source: Lease | Attempt): Record<string, string> {
  if (source instanceof Attempt) return source.peekHeaders();
  return isLease(source) ? { "Ringfence-Grant": source.grant } : (source as Lease).headers();
}

function withKey(
  keys: WriteKeys,
  adapter: Adapter,
  request: Prepared,
  exchange: () => Promise<Response>,
): Promise<Response> {
  const { url, init } = request;
  if (isWrite(url, init)) return keys.send(adapter, request, exchange);
  // Reads need a key too under `every_call` approval.
  if (!init.headers.has("Idempotency-Key")) init.headers.set("Idempotency-Key", randomUUID());
  return exchange();
}

async function sendUntil(deadline: number, fetch: Fetch, request: Prepared): Promise<Response> {
  for (;;) {
    const response = await send(fetch, request);
    if (!isWaitable(response)) return response;
    await warnIfBlockedByCaller(response);
    if (now() >= deadline) return response;
    await response.body?.cancel();
    const pauseMs = (Number(response.headers.get("Retry-After")) || 1) * 1000;
    await sleep(Math.min(pauseMs, deadline - now()), request.init.signal);
  }
}
