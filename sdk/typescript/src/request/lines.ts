/**
 * Connects a write to the reads before it, and the read after a 412 to its retry, for callers without a step or `rereads`.
 *
 * Each request marks the code that follows it in its caller's async context. A mark is never changed by a later
 * request, so a task that has only inherited it does not get another task's read. A request that a helper makes after an
 * `await` of its own marks only that helper. The caller's retry then lacks the read, and is rejected again.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Copy } from "./copies.js";
import type { DirectReads, Reader } from "./remembered.js";

/** A read that is dropped must be made again. */
const MAX_READS = 256;

/** The content of a read, once its response has come. */
export interface MarkedRead {
  readonly shown: DirectReads;
  readonly copies: Copy[];
  readonly followsConflict: boolean;
}

/** One line of work. */
interface Line {
  run: object;
  /** Has the conflicts of its last write, once that response has come. */
  reader?: Reader;
  /** The reads that it has begun since that write. */
  reads: readonly MarkedRead[];
  /** Also has the earlier ones. */
  allReads: readonly MarkedRead[];
}

const lines = new AsyncLocalStorage<Line>();

function lineOf(run: object): Line {
  const line = lines.getStore();
  return line?.run === run ? line : { run, reads: [], allReads: [] };
}

/** Returns the mark to fill with what the read shows. Call this before the request's first `await`. */
export function markRead(run: object): MarkedRead {
  const { reader, reads, allReads } = lineOf(run);
  const read: MarkedRead = { shown: new Map(), copies: [], followsConflict: reader?.hasConflicts === true };
  const add = (earlier: readonly MarkedRead[]) => [...earlier.slice(1 - MAX_READS), read];
  lines.enterWith({ run, reader, reads: add(reads), allReads: add(allReads) });
  return read;
}

/** Returns the copies that the caller's line has read, oldest first. */
export function copiesOfLine(run: object): Copy[] {
  return lineOf(run).allReads.flatMap((read) => read.copies);
}

/** Gives the new reader of a write the conflicts and reads of its line. Call this before the request's first `await`. */
export function markWrite(run: object, reader: Reader): Reader {
  const line = lineOf(run);
  if (line.reader) reader.copyConflicts(line.reader);
  for (const { shown, followsConflict } of line.reads) {
    if (followsConflict) reader.renew(shown);
    else for (const each of shown) reader.latest.set(...each);
  }
  lines.enterWith({ ...line, reader, reads: [] });
  return reader;
}
