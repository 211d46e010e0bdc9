/** The records that pass between a framework's adapter and the rule. */
import { createHash } from "node:crypto";
import { RingfenceError } from "../errors.js";

const MAX_ARGUMENTS_BYTES = 4000;

/** A writing call that has failed or was not sent. */
export interface ToolCall {
  /** The name of the tool. */
  readonly tool: string;
  /** The arguments as JSON text, truncated after 4,000 bytes. */
  readonly arguments: string;
  /** The names of the delegating tools, each followed by `/`. Empty for the main agent. */
  readonly conversation: string;
}

/** A writing call that has failed. */
export interface FailedCall extends ToolCall {
  /** The HTTP status with which its write was rejected, if it has one. */
  readonly status?: number;
  /** Whether the write awaited an approver when the call last ran, or a person or a rule has denied it. */
  readonly approval?: "pending" | "denied";
  /** @internal */
  readonly isRefused?: boolean;
}

/**
 * Returns whether a call of a guarded tool was definitely refused, and has had no effect. Pass this to `finish` as
 * `dismiss`. It accepts the service's own 400, 404, 410 and 422, an invalid command and a denial.
 */
export function isRefusal(call: FailedCall): boolean {
  return call.isRefused === true;
}

/** An agent's job cannot finish yet. The worker still holds it, so the agent can continue. */
export class Unfinished extends RingfenceError {
  /** The failed calls that are open. Empty if the agent's run has not ended. */
  readonly calls: readonly FailedCall[];

  /** @internal */
  constructor(message: string, calls: readonly FailedCall[] = []) {
    super("job_unfinished", message);
    this.calls = calls;
  }
}

/** One call in a model's reply. `receipts` are those of its conversation before that reply. */
export interface CallRequest {
  tool: string;
  input: unknown;
  reply: string;
  position: number | string;
  receipts: readonly string[];
}

/** A call with its place among the job's conversations. */
export interface Call extends ToolCall {
  id: string;
  reply: string;
  digest: string;
  receipts: readonly string[];
}

/** The result of a call: the tool's output, or a notice of the rule in its place. */
export interface Outcome {
  output?: unknown;
  notice?: string;
  receipts: string[];
}

export function callOf({ tool, input, position, ...request }: CallRequest, parent?: Call): Call {
  const own = shortHash(parent?.id, parent?.digest, request.reply, request.receipts);
  const reply = parent ? `${parent.reply}/${own}` : own;
  return {
    tool,
    arguments: shorten(sortedJson(input), MAX_ARGUMENTS_BYTES),
    conversation: parent ? `${parent.conversation}${parent.tool}/` : "",
    id: `${reply}#${position}`,
    reply,
    digest: digestOf([tool, input]),
    receipts: request.receipts,
  };
}

export function summaryOf(call: ToolCall): ToolCall {
  return { tool: call.tool, arguments: call.arguments, conversation: call.conversation };
}

export function digestOf(value: unknown): string {
  return `sha256:${sha256(value)}`;
}

export function shortHash(...parts: unknown[]): string {
  return sha256(parts).slice(0, 16);
}

export function shorten(text: string, limitBytes: number): string {
  const data = Buffer.from(text);
  // A streaming decoder drops an incomplete final character.
  const start = new TextDecoder().decode(data.subarray(0, limitBytes), { stream: true });
  return data.length > limitBytes ? `${start}…` : start;
}

/** A schema can transform a model's input into values that JSON would drop or reject. */
function sortedJson(input: unknown): string {
  return JSON.stringify(input ?? null, (_, value: unknown) => {
    if (typeof value === "bigint") return String(value);
    if (value instanceof Set || value instanceof Map) return [...value] as unknown[];
    if (!value || typeof value !== "object" || Array.isArray(value)) return value;
    return Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)));
  });
}

function sha256(value: unknown): string {
  return createHash("sha256").update(sortedJson(value)).digest("hex");
}
