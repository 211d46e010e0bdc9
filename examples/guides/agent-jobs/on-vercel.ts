// Runs the guide's agent as a job on the Vercel AI SDK. Pass the ID of a job.

import { generateText, stepCountIs, tool } from "ai";
import { Client, guardFetch } from "ringfence";
import { AgentJob } from "ringfence/ai";
import { z } from "zod";
import { model } from "./scripted-model.ts";

const url = "http://127.0.0.1:8080/products";
const headers = { Authorization: "Bearer bot-token", "Content-Type": "application/json" };

await new Client({ role: "worker" }).take(process.argv[2], async (lease) => {
  const shop = guardFetch(lease);
  const job = new AgentJob(lease, { reads: ["getPrice"], guarded: true });
  const tools = job.wrap({
    getPrice: tool({
      inputSchema: z.object({ id: z.number() }),
      async execute({ id }) {
        const response = await shop(`${url}/${id}`, { headers });
        return response.ok ? `It costs ${JSON.parse(await response.text()).cents} cents.` : response.text();
      },
    }),
    setPrice: tool({
      inputSchema: z.object({ id: z.number(), cents: z.number() }),
      execute: async ({ id, cents }) =>
        (await shop(`${url}/${id}`, { method: "PUT", headers, body: JSON.stringify({ cents }) })).text(),
    }),
  });

  const prompt = "Lower the price of product 1 by 10%.";
  const result = await generateText({ model, tools, prompt, stopWhen: stepCountIs(20) });
  for (const call of await job.finish(result)) console.log(`Not applied (${call.state}): ${call.tool}`);
});

// Output:
// Not applied (conflict): setPrice
