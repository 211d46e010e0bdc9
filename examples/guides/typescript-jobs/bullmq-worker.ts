// A BullMQ worker whose messages run as jobs. It needs Redis, and the `groups` example on port 8080.

import { type Job, Worker } from "bullmq";
import { Client, guardFetch } from "ringfence";
import { assignedProcessor } from "ringfence/bullmq";

const client = new Client({ role: "worker" });
const create = { method: "PUT", headers: { "Content-Type": "application/json", "If-None-Match": "*" }, body: '{"members": ["ann"]}' };
const processor = assignedProcessor(client, { waitForApproval: true }, async (job, message: Job) => {
  for (const group of message.data.groups)
    await job.step(`create-${group}`, group, async () => {
      const response = await guardFetch(job)(`http://127.0.0.1:8080/v1/groups/${group}/members`, create);
      if (!response.ok) throw new Error(await response.text());
    });
});
const worker = new Worker("groups", processor, { connection: { url: "redis://127.0.0.1:6379" } });

worker.on("failed", (message) => {
  // The message may be late, and its job may have continued under another ID.
  if (message?.finishedOn) client.cancelAssignment(message.data.jobId, { onlyThisId: true }).catch(console.error);
});
