// Charges an order once, at a provider on port 3000.

import express from "express";
import pg from "pg";
import { FinalRejection, Guard, guardRoutes, migrate } from "ringfence/express";

const CHARGES = "http://127.0.0.1:3000/charges";
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await migrate(pool);
const guard = await Guard.connect({ pool });

async function outcomeOf(response: Response) {
  if (response.status === 402) throw new FinalRejection("invariant_violated", "the card was refused");
  if (!response.ok) throw new Error(`the provider returned ${response.status}`);
  return { status: 201, body: await response.json() };
}

const app = express();
guardRoutes(app, guard).effect(
  "POST",
  "/orders/:id/charge",
  {
    resource: "order/{id}",
    action: "charge",
    deadlineMs: 30_000,
    async lookUp({ stableKey, signal }) {
      const response = await fetch(`${CHARGES}/${stableKey}`, { signal });
      return response.status === 404 ? undefined : outcomeOf(response);
    },
  },
  async ({ stableKey, signal }, charge) => {
    const request = { method: "PUT", headers: { "content-type": "application/json" }, body: JSON.stringify(charge) };
    return outcomeOf(await fetch(`${CHARGES}/${stableKey}`, { ...request, signal }));
  },
);
app.listen(8080, "127.0.0.1");
