// Creates a group, unless it exists. It needs the `groups` example on port 8080.

import { Client, guardFetch } from "ringfence";

await using run = await new Client().run("hand-over");
await using lease = await run.lease("group/on-call", { waitMs: 60_000 });

const response = await guardFetch(lease)("http://127.0.0.1:8080/v1/groups/on-call/members", {
  method: "PUT",
  headers: { "Content-Type": "application/json", "If-None-Match": "*" },
  body: JSON.stringify({ members: ["ann"] }),
});
console.log(response.status, await response.text());

// Output:
// 200 {"members":["ann"]}
