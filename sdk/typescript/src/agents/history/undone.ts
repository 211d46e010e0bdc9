/** Converts unapplied calls to the form in which a job stores them. This module does no I/O. */
import type { StoredCall } from "../../common/types.js";
import type { UndoneWork } from "../../job/worker.js";
import { MAX_REASON_BYTES, shorten, type UnappliedCall } from "../common/calls.js";

const MAX_CALLS = 100;
const MAX_TOOL_BYTES = 256;
const MAX_ARGUMENTS_BYTES = 1000;

/** Returns the fields for the request that finishes a job. A private call goes without its arguments. */
export function undoneWork(calls: UnappliedCall[], isPrivate: (call: UnappliedCall) => boolean): UndoneWork {
  if (calls.length === 0) return {};

  // If not all calls fit, those that a later write may have replaced matter least.
  const undone = calls.filter((call) => !isWrittenLater(call));
  const first = [...undone, ...calls.filter(isWrittenLater)].slice(0, MAX_CALLS);
  const stored = first.map((call) => storedOf(call, isPrivate(call)));
  return { unapplied_calls: stored, unapplied_count: undone.length };
}

/** A write of another tool does not count: renaming a product does not replace its denied deletion. */
function isWrittenLater(call: UnappliedCall): boolean {
  return call.laterWrites.some((write) => write.tool === call.tool);
}

function storedOf(call: UnappliedCall, isPrivate: boolean): StoredCall {
  return {
    tool: fit(call.tool, MAX_TOOL_BYTES),
    arguments: isPrivate ? "" : fit(call.arguments, MAX_ARGUMENTS_BYTES),
    state: call.state,
    reason: call.reason && fit(call.reason, MAX_REASON_BYTES),
    is_written_later: isWrittenLater(call) || undefined,
  };
}

/** Unlike for `shorten`, the limit includes the ellipsis. */
function fit(text: string, limitBytes: number): string {
  const isTooLong = Buffer.byteLength(text) > limitBytes;
  return shorten(text, isTooLong ? limitBytes - Buffer.byteLength("…") : limitBytes);
}
