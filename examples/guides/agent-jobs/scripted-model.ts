// Stands in for a model. It lowers a price by 10%, and reads again if it is told to. It calls no tool after thanks,
// or after a note about an earlier job.

import { simulateStreamingMiddleware, wrapLanguageModel } from "ai";
import { MockLanguageModelV3 } from "ai/test";

async function plan(last: string) {
  if (/Read |Not sent/.test(last)) return { toolName: "getPrice", input: JSON.stringify({ id: 1 }) };
  const cents = Number(/costs (\d+)/.exec(last)?.[1]);
  if (!cents) return undefined;

  // Ann doubles the original price while the model thinks.
  if (cents === 100) {
    const headers = { Authorization: "Bearer ann-token", "Content-Type": "application/json" };
    await fetch("http://127.0.0.1:8080/products/1", { method: "PUT", headers, body: '{"cents": 200}' });
  }
  return { toolName: "setPrice", input: JSON.stringify({ id: 1, cents: Math.floor((cents * 9) / 10) }) };
}

const scripted = new MockLanguageModelV3({
  async doGenerate({ prompt }) {
    const last = JSON.stringify(prompt.at(-1));
    const isRequest = prompt.at(-1)?.role !== "tool" && !/Thanks|has ended/.test(last);
    const call = await plan(isRequest ? "Read " : last);
    return {
      content: call ? [{ type: "tool-call", toolCallId: `call-${prompt.length}`, ...call }] : [],
      finishReason: { unified: call ? "tool-calls" : "stop", raw: undefined },
      usage: {
        inputTokens: { total: 0, noCache: 0, cacheRead: 0, cacheWrite: 0 },
        outputTokens: { total: 0, text: 0, reasoning: 0 },
      },
      warnings: [],
    };
  },
});

export const model = wrapLanguageModel({ model: scripted, middleware: simulateStreamingMiddleware() });
