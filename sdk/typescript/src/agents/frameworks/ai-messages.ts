/** Finds a call's reply and receipts in the messages of the Vercel AI SDK, which gives a tool no ID of its reply. */
import { randomBytes } from "node:crypto";
import { type CallRequest, shortHash } from "../common/calls.js";

export interface ModelOutput {
  type: string;
  value?: unknown;
}

interface Part {
  type: string;
  toolName?: string;
  toolCallId?: string;
  approvalId?: string;
  output?: ModelOutput;
}

export interface Message {
  role: string;
  content: string | Part[];
}

export class Replies {
  /** The calls of one reply share an array of messages. */
  readonly #fresh = new WeakMap<Message[], { reply: string; length: number; calls: number }>();

  /** Only the successful results of the wrapped `tools` have receipts. */
  constructor(private readonly tools: ReadonlySet<string>) {}

  locate(messages: Message[], toolCallId: string): Omit<CallRequest, "tool" | "input"> {
    const approved = this.#approved(messages, toolCallId);
    if (approved) return approved;

    let fresh = this.#fresh.get(messages);
    if (fresh?.length !== messages.length) {
      fresh = { reply: randomBytes(8).toString("hex"), length: messages.length, calls: 0 };
      this.#fresh.set(messages, fresh);
    }
    return { reply: fresh.reply, position: fresh.calls++, receipts: this.#receipts(messages).flat() };
  }

  /** The SDK runs a call from stored messages only after an approval. Those messages include its reply. */
  #approved(messages: Message[], toolCallId: string): Omit<CallRequest, "tool" | "input"> | undefined {
    for (const { approvalId } of partsOf(messages.slice(-1), "tool-approval-response")) {
      const isRequest = (part: Part) => part.approvalId === approvalId && part.toolCallId === toolCallId;
      const index = messages.findLastIndex((each) =>
        partsOf([each], "tool-approval-request").some(isRequest),
      );
      const since = messages.slice(index);
      if (index < 0 || partsOf(since, "tool-result").some((part) => part.toolCallId === toolCallId)) continue;

      // The calls of this reply that have already run name it in their receipts.
      const end = since.findIndex((each, n) => n > 0 && each.role === "assistant");
      const [sibling] = this.#receipts(end < 0 ? since : since.slice(0, end));
      const receipts = this.#receipts(messages.slice(0, index)).flat();
      const reply =
        sibling?.[0] ?? shortHash(partsOf(since, "tool-approval-request")[0]?.approvalId, receipts);
      return { reply, position: shortHash(approvalId), receipts };
    }
    return undefined;
  }

  /** Returns the words of each result's receipt, of which the first names its reply. */
  #receipts(messages: Message[]): string[][] {
    const results = partsOf(
      messages.filter(({ role }) => role === "tool"),
      "tool-result",
    );
    return results.flatMap(({ toolName, output }) => {
      const receipt = this.tools.has(toolName!) && receiptIn(output!);
      return typeof receipt === "string" ? [receipt.split(" ")] : [];
    });
  }
}

function partsOf(messages: Message[], type: string): Part[] {
  return messages
    .flatMap(({ content }) => (Array.isArray(content) ? content : []))
    .filter((part) => part.type === type);
}

/** Puts the receipt outside everything that the tool controls. */
export function withReceipt(output: ModelOutput, receipt: string): ModelOutput {
  if (output.type === "content")
    return {
      ...output,
      value: [{ type: "text", text: `[receipt ${receipt}]` }, ...(output.value as unknown[])],
    };
  if (output.type !== "text" && output.type !== "json") return output;
  return { ...output, type: "json", value: { output: output.value, ringfenceReceipt: receipt } };
}

function receiptIn({ type, value }: ModelOutput): unknown {
  if (type === "json") return (value as { ringfenceReceipt?: unknown } | null)?.ringfenceReceipt;
  if (type === "content")
    return /^\[receipt (.+)\]$/.exec((value as { text?: string }[])[0]?.text ?? "")?.[1];
  return undefined;
}
