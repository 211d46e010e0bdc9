// Runs conflicting functions in order, and the others in parallel.

import { Client, type Lease } from "ringfence";

const fence = (lease: Lease) => lease.fence;

const fences = await new Client().runJobs([
  { name: "rotate", scopes: "secret/payments", run: fence },
  { name: "publish", scopes: ["config/payments", { scope: "secret/payments", mode: "shared" }], run: fence },
  { name: "docs", scopes: "site/docs", run: fence },
]);
console.log("published after the rotation:", fences.publish > fences.rotate);

// Output:
// published after the rotation: true
