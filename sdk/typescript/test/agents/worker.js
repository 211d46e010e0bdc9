// The AI SDK's worker for tests/e2e/jobs/agents/test_frameworks.py. It prints the outcome of one attempt.
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { Client, gatewayFetch } from "ringfence";
import { AgentJob, Unfinished } from "ringfence/ai";
import { z } from "zod";

const [framework, isStreaming] = process.argv.slice(2);
const task = JSON.parse(process.argv[4]);
const ai = await import(framework);

function partsOf(messages, type) {
  return messages.flatMap(({ content }) => content).filter((part) => part.type === type);
}

async function doGenerate({ prompt }) {
  const calls = partsOf(prompt, "tool-call").map(({ toolName, input }) => ({ name: toolName, args: input }));
  const results = partsOf(prompt, "tool-result").map(
    ({ output: { reason, value = reason } }) =>
      value.notice ?? (typeof value === "string" ? value : JSON.stringify(value)),
  );
  const response = await fetch(task.model, { method: "POST", body: JSON.stringify({ calls, results }) });
  const content = (await response.json()).map(({ id, name, args }) => ({
    type: "tool-call",
    toolCallId: id,
    toolName: name,
    input: JSON.stringify(args),
  }));
  const finishReason = { unified: content.length > 0 ? "tool-calls" : "stop" };
  return { content, finishReason, usage: { inputTokens: {}, outputTokens: {} }, warnings: [] };
}

const model = ai.wrapLanguageModel({
  model: { specificationVersion: "v3", provider: "test", modelId: "test", supportedUrls: {}, doGenerate },
  middleware: ai.simulateStreamingMiddleware(),
});

function toolsOf(lease, job) {
  async function send(method, path, body) {
    const response = await gatewayFetch(lease)(`${task.url}/${path}`, { method, body: JSON.stringify(body) });
    if (!response.ok && body?.words === "return") return `status ${response.status}`;
    if (!response.ok) throw new Error(`status ${response.status}`);
    return response.text();
  }

  const tool = (shape, execute) => ai.tool({ inputSchema: z.object(shape), execute });
  const plain = {
    add: tool({ action: z.string(), words: z.string() }, (input) => send("POST", "rows", input)),
    ship: { ...tool({}, () => send("POST", "rows", { action: "ship" })), needsApproval: true },
    read: {
      ...tool({}, () => send("GET", "note")),
      toModelOutput: ({ output }) => ({ type: "content", value: [{ type: "text", text: output }] }),
    },
    save: tool({ text: z.string() }, async function* (input) {
      yield "saving";
      yield await send("PUT", "note", input);
    }),
    echo: tool({ text: z.string(), fails: z.boolean() }, ({ text, fails }) => {
      if (fails) throw new Error(text);
      return JSON.parse(text);
    }),
    close: tool({}, async () => {
      const add = (action) => send("POST", "rows", { action });
      for (const action of ["close", "mail"]) await (job ? lease.step(action, action, add) : add(action));
      return "closed";
    }),
    sql: tool({}, () => "written"),
    helper: tool({}, async () => (await generate(tools, [{ role: "user", content: "go" }])).text),
  };
  const tools = job ? job.wrap(plain) : plain;
  return task.bypassed ? plain : tools;
}

function keep(messages) {
  if (task.checkpoints) writeFileSync(task.store, JSON.stringify(messages));
}

async function generate(tools, messages) {
  const options = {
    model,
    tools,
    messages: [...messages],
    stopWhen: ai.stepCountIs(60),
    prepareStep: (step) => keep(step.messages),
  };
  const result = await (isStreaming ? ai.streamText(options) : ai.generateText(options));
  messages.push(...((await result.responseMessages) ?? (await result.response).messages));
  keep(messages);
  return result;
}

function approve(messages) {
  const reply = messages.slice(messages.findLastIndex(({ role }) => role === "assistant"));
  const [request] = partsOf(reply, "tool-approval-request");
  if (!task.approved || !request || partsOf(reply, "tool-approval-response").length > 0) return false;
  const { approvalId, toolCallId } = request;
  const content = [
    { type: "tool-approval-response", approvalId, approved: !task.answer, reason: task.answer },
  ];
  if (task.answer === "result")
    content.push({
      type: "tool-result",
      toolCallId,
      toolName: "ship",
      output: { type: "text", value: "Not now." },
    });
  messages.push({ role: "tool", content });
  return true;
}

async function run(tools) {
  const messages = existsSync(task.store)
    ? JSON.parse(readFileSync(task.store))
    : [{ role: "user", content: "go" }];
  if (task.chat) messages.push({ role: "user", content: "go on" });
  approve(messages);
  for (;;) {
    const result = await generate(tools, messages);
    if (!approve(messages)) return result;
  }
}

async function finish(lease) {
  if (task.unwrapped) {
    await lease.resume();
    await run(toolsOf(lease));
    return task.approved;
  }

  const job = new AgentJob(lease, {
    reads: ["read", "echo"],
    delegates: ["helper"],
    guarded: true,
  });
  try {
    await job.finish(await run(toolsOf(lease, job)));
    return true;
  } catch (error) {
    if (error instanceof Unfinished && error.calls.length === 0) return false;
    throw error;
  }
}

try {
  const outcome = await new Client().take(
    task.assignment,
    { attempt: task.attempt, ttlMs: 60_000 },
    async (lease) => {
      if (await finish(lease)) return "finished";
      await lease.pause();
      return "paused";
    },
  );
  console.log(outcome);
} catch (error) {
  console.error(error);
  console.log(error.name);
}
process.exit();
