// Assigns a job, puts its ID on a BullMQ queue, and prints its history once a worker has finished it.

import { Queue, QueueEvents } from "bullmq";
import { Client } from "ringfence";

const connection = { url: "redis://127.0.0.1:6379" };
const queue = new Queue("groups", { connection });
const events = new QueueEvents("groups", { connection });
await events.waitUntilReady();

const client = new Client();
const groups = ["sales", "finance"];
const scopes = groups.map((group) => `group/${group}`);
const jobId = await client.assignJob("onboard/T-122", scopes, { waitMs: 60_000 });

const message = await queue.add("create", { jobId, groups }, { attempts: 5, backoff: 1000 });
await message.waitUntilFinished(events);
for (const { name, outcome } of (await client.getJob(jobId)).history) console.log(name, outcome);
await Promise.all([queue.close(), events.close()]);

// Output:
// create-sales done
// create-finance done
