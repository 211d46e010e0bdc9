// Writes through ky, whose retries keep their idempotency key. It needs the tutorial's service.

import ky from "ky";
import { Client, guardFetch, OutcomeUnknown } from "ringfence";

await using run = await new Client().run("add-alert");
await using lease = await run.lease("notification-policy/sales", { waitMs: 60_000 });

const response = await ky.put("http://127.0.0.1:8088/v1/notification-policies/sales", {
  fetch: guardFetch(lease),
  // ky does not know this error for a lost response. `undefined` leaves the other errors to its own rules.
  retry: { shouldRetry: ({ error }) => error instanceof OutcomeUnknown || undefined },
  headers: { "If-None-Match": "*" },
  json: { destinations: ["mail"], severity: "low" },
});
console.log(response.status);

// Output:
// 201
