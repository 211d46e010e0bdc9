/** Runs an agent of the Vercel AI SDK as a job. */
import { InvalidRequest, messageOf } from "../common/errors.js";
import type { TakenLease } from "../lease.js";
import { type Message, type ModelOutput, Replies, withReceipt } from "./frameworks/ai-messages.js";
import type { FailedCall, UnappliedCall } from "./common/calls.js";
import { type AgentJobOptions, Rule } from "./execution/rule.js";

export { type FailedCall, Refused, type ToolCall, type UnappliedCall, Unfinished } from "./common/calls.js";
export type { AgentJobOptions } from "./execution/rule.js";

/** The result of a wrapped tool. It keeps its marker in stored model messages and UI messages. */
export interface ToolResult {
  /** The tool's own output, unless there is a `notice`. */
  output?: unknown;
  /** A text for the model in place of the output, such as the history for a call that was not sent. */
  notice?: string;
  /** The marker, which shows that the conversation has seen this call. */
  ringfenceReceipt?: string;
}

/** A tool that returns a `ToolResult`, and no preliminary results. */
export type WrappedTool<Tool> = Tool extends { execute?: (...args: infer Args) => unknown }
  ? Omit<Tool, "execute" | "outputSchema" | "toModelOutput"> & {
      execute: (...args: Args) => Promise<ToolResult>;
    }
  : Tool;

/** The options of `AgentJob.finish`. */
export interface FinishOptions {
  /** Returns whether the job can do without a call that blocks it. Default: it cannot. */
  dismiss?: (call: FailedCall) => boolean | PromiseLike<boolean>;
}

interface ExecuteOptions {
  toolCallId: string;
  messages: Message[];
  abortSignal?: AbortSignal;
}

interface AiTool {
  execute?(input: unknown, options: ExecuteOptions): unknown;
  toModelOutput?(options: { output: unknown }): ModelOutput | PromiseLike<ModelOutput>;
}

/** A job whose writes are the tool calls of an agent. Only `finish` finishes it. */
export class AgentJob {
  readonly #rule: Rule;
  readonly #replies: Replies;

  /** Takes charge of the job of a lease from `take`. */
  constructor(lease: TakenLease, options: AgentJobOptions = {}) {
    this.#rule = new Rule(lease, options);
    this.#replies = new Replies(this.#rule.tools);
  }

  /** The failed calls of all attempts that `finish` has dismissed. */
  get dismissed(): readonly FailedCall[] {
    return this.#rule.dismissed;
  }

  /** Returns copies of the tools whose calls belong to this job. A tool without `execute` must be in `reads`. */
  wrap<Tools extends Record<string, object>>(
    tools: Tools,
  ): { [Name in keyof Tools]: WrappedTool<Tools[Name]> } {
    const entries = Object.entries(tools).map(([name, tool]) => [name, this.#wrap(name, tool)]);
    return Object.fromEntries(entries) as { [Name in keyof Tools]: WrappedTool<Tools[Name]> };
  }

  /**
   * Finishes the job, given the result of the last `generateText` or `streamText`. Returns every call of the job that was
   * not applied, such as one that was refused or denied, or that the model has given up. Pass them on to a person.
   *
   * Throws `Unfinished` if the model has not given its final reply, or if a call blocks the job. Throws
   * `OutcomeUnknown` if a write may have taken effect, which cannot be dismissed, and `StepError` if a tool has run
   * without the wrapper.
   */
  async finish(
    result: { readonly steps: readonly object[] | PromiseLike<readonly object[]> },
    { dismiss }: FinishOptions = {},
  ): Promise<UnappliedCall[]> {
    this.#rule.check();
    const steps = (await result.steps) as Step[];
    const bypassed = steps
      .flatMap(({ content }) => content)
      .filter(({ type, output }) => type === "tool-result" && !output?.ringfenceReceipt)
      .map(({ toolName }) => toolName!);
    return this.#rule.finish(steps.length > 0 && isFinal(steps.at(-1)!), dismiss, bypassed);
  }

  #wrap(name: string, tool: AiTool): object {
    if (!tool.execute) {
      if (this.#rule.reads.has(name)) return tool;
      const problem = `the job cannot record the calls of "${name}", which has no \`execute\``;
      throw new InvalidRequest("invalid_field", `${problem}; list it in \`reads\` if it does not write`);
    }

    this.#rule.tools.add(name);
    return {
      ...tool,
      outputSchema: undefined,
      execute: (input: unknown, options: ExecuteOptions) => this.#execute(name, tool, input, options),
      toModelOutput: (options: { output: ToolResult }) => this.#toModelOutput(tool, options),
    };
  }

  async #execute(name: string, tool: AiTool, input: unknown, options: ExecuteOptions): Promise<ToolResult> {
    const request = { tool: name, input, ...this.#replies.locate(options.messages, options.toolCallId) };
    const work = () => finalValue(tool.execute!(input, options)).then(successful);
    try {
      const { receipts, ...result } = await this.#rule.call(request, work, options.abortSignal);
      return { ...result, ringfenceReceipt: [request.reply, ...receipts].join(" ") };
    } catch (error) {
      // The SDK hands every error of `execute` to the model, but ends the run for one of `toModelOutput`.
      if (this.#rule.mustStop) return { notice: messageOf(error) };
      throw error;
    }
  }

  async #toModelOutput(tool: AiTool, options: { output: ToolResult }): Promise<ModelOutput> {
    if (this.#rule.mustStop) this.#rule.check();

    const { output, notice, ringfenceReceipt } = options.output;
    if (tool.toModelOutput && ringfenceReceipt && !notice)
      return withReceipt(await tool.toModelOutput({ ...options, output }), ringfenceReceipt);
    return { type: "json", value: JSON.parse(JSON.stringify(options.output)) };
  }
}

interface Step {
  finishReason: string;
  content: { type: string; providerExecuted?: boolean; toolName?: string; output?: ToolResult | null }[];
}

/** Some providers report `stop` for a reply with tool calls. */
function isFinal({ finishReason, content }: Step): boolean {
  const awaitsTools = content.some(
    (part) => part.type === "tool-approval-request" || (part.type === "tool-call" && !part.providerExecuted),
  );
  return finishReason === "stop" && !awaitsTools;
}

/** An MCP client returns the failure of a tool like any other output. */
function successful(output: unknown): unknown {
  const { isError, content } = Object(output) as { isError?: unknown; content?: unknown };
  if (isError === true && Array.isArray(content)) throw new Error(JSON.stringify(content));
  return output;
}

/** A tool that streams preliminary results must still end inside its step. */
async function finalValue(result: unknown): Promise<unknown> {
  if (!(Symbol.asyncIterator in Object(result))) return result;
  let last: unknown;
  for await (const value of result as AsyncIterable<unknown>) last = value;
  return last;
}
