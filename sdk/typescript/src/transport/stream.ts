import type { Readable } from "node:stream";
// Version 4 is only an ES module, which Jest cannot load by default.
import { createParser } from "eventsource-parser";
import { fromProblem, hasCode, messageOf, RingfenceError, Unavailable } from "../common/errors.js";
import { backoffMs, now, sleep, timerMs } from "../common/time.js";
import type { Session } from "./session.js";
import { checkHeader, locate, parseProblem } from "./wire.js";

const OPEN_TIMEOUT_MS = 5000;
/** Nodes send a message at least every 15 s. */
const SILENCE_MS = 40_000;
/** The longest time for which a pause delays the end of a stream. */
const MAX_SLEEP_MS = 250;

/** The credential is over its rate limit. */
class Throttled extends Error {
  constructor(
    message: string,
    readonly retryAfterMs: number,
  ) {
    super(message);
  }
}

/** The events up to and including a revision. */
export interface Batch<T> {
  /** The value of `after` with which to continue after these events. */
  revision: string | undefined;
  /** The events, in order. A keep-alive has none. */
  events: T[];
}

interface FollowOptions {
  after?: string;
  signal?: AbortSignal;
  /** Whether messages carry revisions. Default: true. */
  resumable?: boolean;
  /** Yields an empty batch with the starting revision on connecting, and limits the time for that. */
  announceOpen?: boolean;
  /** Called whenever a node has accepted the stream. */
  onConnect?: () => void;
}

/** Follows an event stream across nodes until it is rejected, the signal aborts or the client closes. */
export async function* follow<T>(
  session: Session,
  path: string,
  options: FollowOptions,
): AsyncGenerator<Batch<T>, void> {
  const { nodes } = session;
  const stopped = () => nodes.closed || options.signal?.aborted;
  let after = options.after == null ? undefined : checkHeader("after", options.after);
  let openBy = options.announceOpen ? now() + nodes.timeoutMs : Infinity;
  let failures = 0;
  const compacted = new Set<string>();
  for (let node = nodes.preferred; !stopped(); node++) {
    const base = nodes.url(node);
    const { token } = session;
    let pauseMs = 0;
    try {
      for await (const batch of read<T>(session, base, path, { ...options, after })) {
        after = batch.revision;
        openBy = Infinity;
        failures = 0;
        compacted.clear();
        yield batch;
      }
    } catch (error) {
      if (stopped()) return;
      if (await session.replaceToken(error, token)) continue;
      const cause = nodes.tls.report(base, error) ?? messageOf(error);
      if (hasCode(error, "revision_compacted")) {
        // Another node may have more history, so give up only after a full round.
        if (compacted.has(base)) throw error;
        compacted.add(base);
      } else if (error instanceof RingfenceError) {
        throw error;
      } else if (now() >= openBy) {
        throw new Unavailable("unavailable", `no node served ${path} (${base}: ${cause})`);
      }
      if (error instanceof Throttled) pauseMs = Math.min(error.retryAfterMs, openBy - now());
    }
    const resumeAt = now() + Math.max(pauseMs, backoffMs(failures++));
    while (!stopped() && now() < resumeAt) await sleep(Math.min(resumeAt - now(), MAX_SLEEP_MS));
  }
}

/** Reads one connection. Throws a `RingfenceError` only if reconnecting to this node cannot help. */
async function* read<T>(
  session: Session,
  base: string,
  path: string,
  { after, signal, resumable = true, announceOpen, onConnect }: FollowOptions,
): AsyncGenerator<Batch<T>, void> {
  const { statusCode, headers, body } = await session.nodes.unlimited.request({
    ...locate(base, path),
    method: "GET",
    signal,
    headers: {
      ...session.headers(path),
      accept: "text/event-stream",
      "last-event-id": after,
      "ringfence-heartbeats": "1",
    },
    headersTimeout: OPEN_TIMEOUT_MS,
    bodyTimeout: SILENCE_MS,
  });
  // The iteration below reports errors, including those that occur before it starts.
  body.on("error", () => {});
  try {
    if (statusCode !== 200) {
      const problem = parseProblem(await body.text());
      if (problem && statusCode === 429) throw new Throttled(problem.detail, problem.retry_after_ms ?? 0);
      if (problem && statusCode < 500) throw fromProblem(problem);
      throw new Error(problem?.detail ?? `HTTP ${statusCode}`);
    }
    // A proxy's sign-in page would otherwise look like a stream without events.
    const type = String(headers["content-type"]);
    if (!type.startsWith("text/event-stream"))
      throw new Error(`the content type is ${type}, not an event stream`);
    onConnect?.();
    if (announceOpen) yield { revision: after ?? headers["ringfence-revision"]?.toString(), events: [] };
    const batches: Batch<T>[] = [];
    const parts: T[][] = [];
    const parser = createParser({
      onEvent({ id, data }) {
        parts.push(JSON.parse(data) as T[]);
        // Only the last part of a revision has an ID. Earlier parts would be sent again after a reconnect.
        if (id || !resumable) batches.push({ revision: id, events: parts.splice(0).flat() });
      },
    });
    const decoder = new TextDecoder();
    // Only a node that sends heartbeats states a limit.
    const idleMs = Number(headers["ringfence-idle-timeout-ms"]);
    for await (const chunk of chunksOf(body, idleMs > 0 ? idleMs : SILENCE_MS)) {
      parser.feed(decoder.decode(chunk, { stream: true }));
      yield* batches.splice(0);
    }
  } finally {
    body.destroy();
  }
}

/** Fails after `idleMs` without a byte. The time that the consumer takes for a chunk does not count. */
async function* chunksOf(body: Readable, idleMs: number): AsyncGenerator<Buffer, void> {
  const chunks = body[Symbol.asyncIterator]() as AsyncIterator<Buffer>;
  for (;;) {
    let isWaiting = true;
    const giveUp = () => isWaiting && body.destroy(new Error(`the stream was silent for ${idleMs} ms`));
    // After a blocked event loop, timers fire before the bytes that have arrived meanwhile are read.
    const timer = setTimeout(() => setImmediate(giveUp), timerMs(idleMs)).unref();
    const next = await chunks.next().finally(() => {
      isWaiting = false;
      clearTimeout(timer);
    });
    if (next.done) return;
    yield next.value;
  }
}
