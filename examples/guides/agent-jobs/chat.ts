// A chat route on port 3000, whose agent runs as a series of jobs. It takes its job inside the stream, so that the lease
// lasts until the model has ended.
//
// If a job has ended without the chat knowing, the route starts the next one. It first tells the model and the user what
// the ended one has written, because a hold covers only the writes of its own job.
//
// A model that only answers "thanks" does not repeat an approved call, and would keep the job open. So the route
// dismisses every call that is not pending. Show the user the part `data-unapplied`, which lists those calls.

import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import * as ai from "ai";
import { AssignmentCanceled, AssignmentFinished, Client, guardFetch, type TakenLease } from "ringfence";
import { AgentJob, Unfinished } from "ringfence/ai";
import { z } from "zod";
import { model } from "./scripted-model.ts";

const client = new Client();
const url = "http://127.0.0.1:8080/products";
const headers = { Authorization: "Bearer bot-token", "Content-Type": "application/json" };

async function reply(lease: TakenLease, chat: ai.UIMessage[], writer: ai.UIMessageStreamWriter) {
  const shop = guardFetch(lease);
  const job = new AgentJob(lease, { reads: ["getPrice"], guarded: true });
  const tools = job.wrap({
    getPrice: ai.tool({
      inputSchema: z.object({ id: z.number() }),
      async execute({ id }) {
        const response = await shop(`${url}/${id}`, { headers });
        return response.ok ? `It costs ${JSON.parse(await response.text()).cents} cents.` : response.text();
      },
    }),
    setPrice: ai.tool({
      inputSchema: z.object({ id: z.number(), cents: z.number() }),
      execute: async ({ id, cents }) =>
        (await shop(`${url}/${id}`, { method: "PUT", headers, body: JSON.stringify({ cents }) })).text(),
    }),
  });

  const messages = await ai.convertToModelMessages(chat, { tools });
  const result = ai.streamText({ model, tools, messages, stopWhen: ai.stepCountIs(20) });
  writer.merge(result.toUIMessageStream());
  try {
    const unapplied = await job.finish(result, { dismiss: (call) => call.approval !== "pending" });
    writer.write({ type: "data-unapplied", data: unapplied });
    return "finished";
  } catch (error) {
    if (!(error instanceof Unfinished && error.approvals.length > 0)) throw error;
    await lease.pause({ approvals: error.approvals });
    return "paused";
  }
}

/** Returns the ID of a job, or nothing if it has ended. */
async function assign(name: string) {
  try {
    return await client.assignJob(name, [{ scope: "shop/**", mode: "optimistic" }]);
  } catch (error) {
    if (!(error instanceof AssignmentFinished || error instanceof AssignmentCanceled)) throw error;
  }
}

/** Adds the calls of an ended job to the model's messages, and to the reply, so that later messages have them too. */
async function tell(name: string, chat: ai.UIMessage[], writer: ai.UIMessageStreamWriter) {
  const { value: job } = await client.jobs({ job: name }).next();
  const history = job ? (await client.getJob(job.id)).history : [];
  const calls = history.map(({ tool, outcome }) => `- ${tool?.name} ${tool?.arguments}: ${outcome}`);
  const text = ["The earlier job has ended. Check what it has done, and do not repeat that.", ...calls].join("\n");

  chat.push({ id: name, role: "user", parts: [{ type: "text", text }] });
  writer.write({ type: "text-start", id: name });
  writer.write({ type: "text-delta", id: name, delta: text });
  writer.write({ type: "text-end", id: name });
}

createServer((request, response) => {
  const stream = ai.createUIMessageStream({
    async execute({ writer }) {
      const { id, messages } = (await json(request)) as { id: string; messages: ai.UIMessage[] };
      const last = messages.flatMap(({ parts }) => parts).findLast(({ type }) => type === "data-job");
      let number = last && "data" in last ? Number(last.data) : 1;

      let job;
      while (!(job = await assign(`chat-${id}-${number}`))) await tell(`chat-${id}-${number++}`, messages, writer);
      writer.write({ type: "data-job", data: number });

      const outcome = await client.take(job, (lease) => reply(lease, messages, writer));
      if (outcome === "finished") writer.write({ type: "data-job", data: number + 1 });
    },
  });
  void ai.pipeUIMessageStreamToResponse({ response, stream });
}).listen(3000, "127.0.0.1");
