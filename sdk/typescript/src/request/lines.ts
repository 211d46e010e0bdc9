/**
 * Connects the read after a 412 to its retry, for callers without a step or `rereads`.
 *
 * Each request marks the code that follows it in its caller's async context. A mark is never changed by a later
 * request, so a task that has only inherited it does not get another task's read. A request that a helper makes after an
 * `await` of its own marks only that helper. The caller's retry then lacks the read, and is rejected again.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { DirectReads, Reader } from "./remembered.js";

/** A read that is dropped must be made again. */
const MAX_READS = 256;

/** One line of work: its last write, and the reads that it has begun since. */
interface Line {
  run: object;
  /** Has the conflicts of that write, once its response has come. */
  reader?: Reader;
  reads: readonly { shown: DirectReads; followsConflict: boolean }[];
}

const lines = new AsyncLocalStorage<Line>();

function lineOf(run: object): Line {
  const line = lines.getStore();
  return line?.run === run ? line : { run, reads: [] };
}

/** Returns the map to fill with what the read shows. Call this before the request's first `await`. */
export function markRead(run: object): DirectReads {
  const { reader, reads } = lineOf(run);
  const read = { shown: new Map() as DirectReads, followsConflict: reader?.hasConflicts === true };
  lines.enterWith({ run, reader, reads: [...reads.slice(1 - MAX_READS), read] });
  return read.shown;
}

/** Gives the new reader of a write the conflicts and reads of its line. Call this before the request's first `await`. */
export function markWrite(run: object, reader: Reader): Reader {
  const line = lineOf(run);
  if (line.reader) reader.copyConflicts(line.reader);
  for (const { shown, followsConflict } of line.reads) {
    if (followsConflict) reader.renew(shown);
    else for (const each of shown) reader.latest.set(...each);
  }
  lines.enterWith({ run, reader, reads: [] });
  return reader;
}
