// Plans afresh from the job's history in each attempt. It needs the `groups` example on port 8080.

import { Client, guardFetch, type TakenLease } from "ringfence";

async function createGroups(job: TakenLease): Promise<void> {
  const history = await job.resume();
  // An agent would put this text into its prompt.
  console.log(history.text);

  for (const name of ["design", "legal"]) {
    const outcome = history.writes.findLast((write) => write.name === name)?.outcome;
    if (outcome === "done") continue;
    if (outcome === "unknown") throw new Error(`check whether the group ${name} exists`);

    const response = await guardFetch(job, { name })(`http://127.0.0.1:8080/v1/groups/${name}/members`, {
      method: "PUT",
      headers: { "Content-Type": "application/json", "If-None-Match": "*" },
      body: JSON.stringify({ members: ["ann"] }),
    });
    if (!response.ok) throw new Error(await response.text());
    if (job.attempt === 1) throw new Error("the worker failed");
  }
}

const client = new Client();
const jobId = await client.assignJob("onboard/T-121", ["group/design", "group/legal"]);
await client.take(jobId, createGroups).catch(() => client.take(jobId, createGroups));

// Output:
// This job has no recorded writes.
// Writes of this job so far:
// 1. "design" PUT …/v1/groups/design/members (attempt 1): done…
