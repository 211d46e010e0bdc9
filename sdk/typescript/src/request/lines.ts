/**
 * Connects a write to the reads before it, and the read after a 412 to its retry, for callers without a step or `rereads`.
 *
 * Each request leaves a line for the code that follows it in its caller's async context. A line is never changed by a
 * later request, so a task that has only inherited it does not get another task's read. A request that a helper makes
 * after an `await` of its own reaches only that helper. The caller's retry then lacks the read, and is rejected again.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { ReadResult } from "./order.js";
import type { DirectReads, Reader } from "./remembered.js";

/** A read that is dropped must be made again. */
const MAX_READS = 256;

/** The content of a read, once its response has come. */
export interface LineRead {
  readonly shown: DirectReads;
  readonly results: ReadResult[];
  readonly followsConflict: boolean;
}

/** One line of work. */
interface Line {
  run: object;
  /** Has the conflicts of its last write, once that response has come. */
  reader?: Reader;
  /** The reads that it has begun since that write. */
  reads: readonly LineRead[];
  /** Also has the earlier ones. */
  allReads: readonly LineRead[];
}

const lines = new AsyncLocalStorage<Line>();

function lineOf(run: object): Line {
  const line = lines.getStore();
  return line?.run === run ? line : { run, reads: [], allReads: [] };
}

/** Returns the record to fill with what the read shows. Call this before the request's first `await`. */
export function addReadToLine(run: object): LineRead {
  const { reader, reads, allReads } = lineOf(run);
  const read: LineRead = { shown: new Map(), results: [], followsConflict: reader?.hasConflicts === true };
  const add = (earlier: readonly LineRead[]) => [...earlier.slice(1 - MAX_READS), read];
  lines.enterWith({ run, reader, reads: add(reads), allReads: add(allReads) });
  return read;
}

/** Returns the results of the reads in the caller's line, oldest first. */
export function resultsOfLine(run: object): ReadResult[] {
  return lineOf(run).allReads.flatMap((read) => read.results);
}

/** Gives the new reader of a write the conflicts and reads of its line. Call this before the request's first `await`. */
export function addWriteToLine(run: object, reader: Reader): Reader {
  const line = lineOf(run);
  if (line.reader) reader.copyConflicts(line.reader);
  for (const { shown, followsConflict } of line.reads) {
    if (followsConflict) reader.refresh(shown);
    else for (const each of shown) reader.latest.set(...each);
  }
  lines.enterWith({ ...line, reader, reads: [] });
  return reader;
}
