// Writes through ky, whose retries keep their idempotency key. It needs the `groups` example on port 8080.

import ky from "ky";
import { Client, guardFetch } from "ringfence";

await using run = await new Client().run("hand-over");
await using lease = await run.lease("group/support", { waitMs: 60_000 });

const response = await ky.put("http://127.0.0.1:8080/v1/groups/support/members", {
  fetch: guardFetch(lease),
  headers: { "If-None-Match": "*" },
  json: { members: ["ann"] },
});
console.log(response.status);

// Output:
// 200
