/** The texts that a model reads. The Python SDK has the same ones. */
import { shorten, type ToolCall } from "./calls.js";
import { type CallRecord, hasWritten } from "./ledger.js";

const MAX_WRITES = 200;
/** The size that the arguments of all listed writes share. */
const MAX_ARGUMENTS_BYTES = 24_000;

export const NO_RESULT = "This call has already succeeded, but its result was not stored. Do not repeat it.";
export const REJECTED = "The write of this call was rejected. The tool returned: ";
export const UNCONFIRMED =
  "The write of this call may have taken effect. To find out, call the tool again with the same arguments.";
export const LOOKED_UP = "This call has succeeded, although the tool got no confirmation. Do not repeat it.";
export const PENDING =
  "Not written yet. This call awaits a person's approval. Report that and stop. When you are asked to " +
  "continue, repeat it with exactly the same arguments.";
export const DENIED =
  "Not written. This call was denied, and that is final. Do not repeat it or work around it.";
export const SLOT_USED =
  "Not sent. This action can happen only once, and the call below has done it. Do not repeat it.";
const WRITES =
  "This job has already made the writes below, which this conversation has not seen. Do not repeat them; " +
  "continue with what is still needed, including this call if it is.";
const FAILURES =
  "The calls below have failed or were interrupted. Repeat each one that is still needed with exactly the " +
  "same arguments; then continue, including this call if it is a different action.";

export function describe(call: ToolCall): string {
  return `${call.conversation}${call.tool} ${call.arguments}`;
}

export function stale(resource: string, paths: string[]): string {
  if (paths.length === 0)
    return (
      `Not written (status 428). This conversation has not read ${resource}, and a list does not ` +
      `count. Read ${resource} itself, and then decide again.`
    );
  const names = new Set(paths.map((path) => path.replace(/\?.*/, " (with each earlier query)")));
  return (
    `Not written (status 412). ${resource} has changed since the read on which this call is based. ` +
    `Read ${[...names].sort().join(" and ")} again, and then redo your change if it is still needed.`
  );
}

export function reread(tools: string[]): string {
  return (
    "Not sent. What this conversation read in an earlier job may have changed. Repeat each of those " +
    `calls of ${tools.join(", ")} with the same arguments, and then decide again.`
  );
}

export function incomplete(steps: string): string {
  return `This call is not complete, because these steps failed or did not run: ${steps}. The tool returned: `;
}

export function hold(writes: CallRecord[], results: Map<string, string>, failures: CallRecord[]): string {
  const lines = writes.length > 0 ? [WRITES] : [];
  const omitted = writes.length - MAX_WRITES;
  if (omitted > 0)
    lines.push(`${omitted} earlier writes are not listed. Read the current state before you write.`);

  const listed = writes.slice(-MAX_WRITES);
  for (const write of listed) {
    const line = `- ${shorten(describe(write), Math.floor(MAX_ARGUMENTS_BYTES / listed.length))}`;
    const result = results.get(write.step);
    const done = [...write.parts].filter(([, entry]) => hasWritten(entry)).map(([name]) => name);
    if (write.hasSucceeded) lines.push(result ? `${line} returned ${JSON.stringify(result)}` : line);
    else if (write.parts.size > 0)
      lines.push(`${line} is half done: only these steps have written: ${done.join(", ")}`);
    else lines.push(`${line} failed, and may have done part of its work`);
  }

  if (failures.length > 0) lines.push(FAILURES, ...failures.map((each) => `* ${describe(each)}`));
  return `Not sent. ${lines.join("\n")}`;
}

export function blocked(unknown: ToolCall, conversation: string): string {
  if (!unknown.conversation.startsWith(conversation))
    return "Not sent. The outcome of another agent's write is unknown. Try again later, or report this.";
  return (
    "Not sent. The outcome of the call below is unknown, and this job cannot write until it is settled. " +
    `Repeat it with exactly the same arguments, which is safe.\n* ${describe(unknown)}`
  );
}
