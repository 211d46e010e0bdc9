// Delivers one job three times, and writes once. It needs the `groups` example on port 8080.

import { AssignmentFinished, Client, guardFetch } from "ringfence";

const client = new Client();
const assignment = await client.assign("onboard/T-120", "group/billing", { waitMs: 60_000 });

for (const delivery of [1, 2, 3]) {
  try {
    await client.take(assignment, async (lease) => {
      const response = await guardFetch(lease)("http://127.0.0.1:8080/v1/groups/billing/members", {
        method: "PUT",
        headers: { "Content-Type": "application/json", "If-None-Match": "*" },
        body: JSON.stringify({ members: ["ann"] }),
      });
      if (!response.ok) throw new Error(await response.text());
      console.log(response.headers.get("Idempotency-Replayed") === "true" ? "replayed" : "written");
      if (delivery === 1) throw new Error("the worker failed");
    });
  } catch (error) {
    console.log(error instanceof AssignmentFinished ? "already finished" : String(error));
  }
}

// Output:
// written
// Error: the worker failed
// replayed
// already finished
