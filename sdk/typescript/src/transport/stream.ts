import { createParser } from "eventsource-parser";
import { fromProblem, hasCode, messageOf, RingfenceError, Unavailable } from "../errors.js";
import { backoffMs, now, sleep } from "../time.js";
import type { Session } from "./session.js";
import { parseProblem, locate } from "./wire.js";

const OPEN_TIMEOUT_MS = 5000;
/** Nodes send a message at least every 15 s. */
const SILENCE_MS = 40_000;

/** The events up to and including a revision. */
export interface Batch<T> {
  revision: string | undefined;
  events: T[];
}

interface FollowOptions {
  after?: string;
  signal?: AbortSignal;
  /** Whether messages carry revisions. Default: true. */
  resumable?: boolean;
  /** Yields an empty batch with the starting revision on connecting, and limits the time for that. */
  announceOpen?: boolean;
}

/** Follows an event stream across nodes until it is rejected, the signal aborts or the client closes. */
export async function* follow<T>(
  session: Session,
  path: string,
  options: FollowOptions,
): AsyncGenerator<Batch<T>, void> {
  const { nodes } = session;
  const stopped = () => nodes.closed || options.signal?.aborted;
  let { after } = options;
  let openBy = options.announceOpen ? now() + nodes.timeoutMs : Infinity;
  let failures = 0;
  const compacted = new Set<string>();
  for (let node = nodes.preferred; !stopped(); node++) {
    const base = nodes.url(node);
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
      if (hasCode(error, "revision_compacted")) {
        // Another node may have more history, so give up only after a full round.
        if (compacted.has(base)) throw error;
        compacted.add(base);
      } else if (error instanceof RingfenceError) {
        throw error;
      } else if (now() >= openBy) {
        throw new Unavailable("unavailable", `no node served ${path} (${base}: ${messageOf(error)})`);
      }
    }
    if (!stopped()) await sleep(backoffMs(failures++));
  }
}

/** Reads one connection. Throws a `RingfenceError` only if reconnecting to this node cannot help. */
async function* read<T>(
  session: Session,
  base: string,
  path: string,
  { after, signal, resumable = true, announceOpen }: FollowOptions,
): AsyncGenerator<Batch<T>, void> {
  const { statusCode, headers, body } = await session.nodes.unlimited.request({
    ...locate(base, path),
    method: "GET",
    signal,
    headers: { ...session.headers(path), accept: "text/event-stream", "last-event-id": after },
    headersTimeout: OPEN_TIMEOUT_MS,
    bodyTimeout: SILENCE_MS,
  });
  // The iteration below reports errors, including those that occur before it starts.
  body.on("error", () => {});
  try {
    if (statusCode !== 200) {
      const problem = parseProblem(await body.text());
      if (problem && statusCode < 500 && statusCode !== 429) throw fromProblem(problem);
      throw new Error(problem?.detail ?? `HTTP ${statusCode}`);
    }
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
    for await (const chunk of body) {
      parser.feed(decoder.decode(chunk as Buffer, { stream: true }));
      yield* batches.splice(0);
    }
  } finally {
    body.destroy();
  }
}
