// Stands in for a model. It always starts from the top, and gives up after a rejection.

import { MockLanguageModelV3 } from "ai/test";

export const model = new MockLanguageModelV3({
  async doGenerate({ prompt }) {
    const results = prompt.filter(({ role }) => role === "tool");
    const action = !JSON.stringify(results).includes("rejected") && ["reserve", "pay", "ship"][results.length];
    const input = JSON.stringify({ order: 7, action });
    return {
      content: action ? [{ type: "tool-call", toolCallId: action, toolName: "act", input }] : [],
      finishReason: { unified: action ? "tool-calls" : "stop", raw: undefined },
      usage: {
        inputTokens: { total: 0, noCache: 0, cacheRead: 0, cacheWrite: 0 },
        outputTokens: { total: 0, text: 0, reasoning: 0 },
      },
      warnings: [],
    };
  },
});
