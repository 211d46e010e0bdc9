/** The records that pass between a framework's adapter and the rule. */
import { createHash } from "node:crypto";
import { NoEffect, RingfenceError } from "../../common/errors.js";

const MAX_ARGUMENTS_BYTES = 4000;
export const MAX_REASON_BYTES = 256;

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
  /** Whether the write awaits an approver, or a person or a rule has denied it. */
  readonly approval?: "pending" | "denied";
}

/** A writing call that a job has not applied. */
export interface UnappliedCall extends ToolCall {
  /**
   * The reason. It is `refused`, `denied`, `conflict`, `failed` (throttled, lost or crashed), `expired` (its request for
   * approval, also if superseded), `approved` (but not sent again) or `held` (never sent). A call that `dismiss` has
   * accepted can also be `pending` or `half_done`.
   */
  readonly state:
    | "refused"
    | "denied"
    | "conflict"
    | "failed"
    | "expired"
    | "approved"
    | "held"
    | "pending"
    | "half_done"
    | "unknown";
  /** The HTTP status with which its write was rejected, if it has one. */
  readonly status?: number;
  /**
   * The job's later calls that have written the same resource, and may have replaced this one. Empty if the call has sent
   * no write, because its resource is then not known.
   */
  readonly laterWrites: readonly ToolCall[];
  /** The approver's text, if a person has denied one of its writes. */
  readonly reason?: string;
}

/**
 * Throw this in a writing tool that has had no effect, and that would never accept these arguments. The model gets the
 * message, and the call counts as refused. After an outage, it counts as failed instead.
 */
export class Refused extends NoEffect {
  /** The error code. */
  override readonly code: string = "refused";
}

/** An agent's job cannot finish yet. The worker still holds it, so the agent can continue. */
export class Unfinished extends RingfenceError {
  /** The calls that block the job. Empty if the agent's run has not ended. */
  readonly calls: readonly FailedCall[];
  /** The IDs of the requests to pause for, if every one of `calls` awaits an approver. Otherwise empty. */
  readonly approvals: readonly string[];

  /** @internal */
  constructor(message: string, calls: readonly FailedCall[] = [], approvals: readonly string[] = []) {
    super("job_unfinished", message);
    this.calls = calls;
    this.approvals = approvals;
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
  /** The ID of the call that runs this one's agent. Empty for the main agent. */
  delegation: string;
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
    delegation: parent?.id ?? "",
    reply,
    digest: digestOf([tool, input]),
    receipts: request.receipts,
  };
}

export function summaryOf(call: ToolCall): ToolCall {
  return { tool: call.tool, arguments: call.arguments, conversation: call.conversation };
}

/** Returns an error and its chain of causes. */
export function causes(error: unknown): Error[] {
  const chain: Error[] = [];
  for (let each = error; each instanceof Error && !chain.includes(each); each = each.cause) chain.push(each);
  return chain;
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
