// Calls the upstream `billing` through the gateway, and waits up to ten minutes for an approval.

import { Client, gatewayFetch } from "ringfence";

await using run = await new Client().run("refund");
const gateway = gatewayFetch(run, { url: "http://127.0.0.1:7300", waitMs: 600_000 });

const response = await run.lease("orders/7", { waitMs: 60_000 }, () =>
  gateway("/billing/orders/7/refunds", {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ amount: 5 }),
  }),
);
console.log(response.status);

// Output:
// 201
