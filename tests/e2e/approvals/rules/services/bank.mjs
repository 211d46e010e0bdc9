// Protected routes with further actions and covered scopes. bank.py has the same ones.
import { createRequire } from "node:module";

const require = createRequire(`${process.env.SOURCE}/sdk/typescript/package.json`);
const { Guard, guardRoutes } = require("ringfence/express");
const { Pool } = require("pg");
const express = require("express");

const TRANSFER =
  "UPDATE accounts SET cents = cents + CASE id WHEN $1 THEN 1 ELSE -1 END * $2 WHERE id IN ($1, $3)";

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
const guard = await Guard.connect({ pool, tenant: process.env.TENANT });
const app = express().use(express.json());
const routes = guardRoutes(app, guard);
const common = { protected: true, positions: false, versioned: false };

const transfer = {
  resource: "account/{id}",
  action: "transfer",
  furtherActions: ["large_transfer"],
  addActions: ({ cents }) => (cents > 100 ? ["large_transfer"] : []),
  covers: ["account/{to}"],
};
routes.post("/accounts/:id/transfers", { ...common, ...transfer }, async (req, res) => {
  await guard.db(req, pool).query(TRANSFER, [req.body.to, req.body.cents, req.params.id]);
  res.json(null);
});

async function remove(req, res) {
  await guard.db(req, pool).query("DELETE FROM devices WHERE id = $1", [req.params.id]);
  res.json(null);
}
const deletion = { ...common, resource: "device/{id}", action: "delete" };
routes.delete("/devices/:id", { ...deletion, covers: ["port/**"] }, remove);
routes.delete("/undeclared/:id", deletion, remove);
routes.delete("/retired/:id", { ...deletion, action: "retire" }, remove);

const sweep = { protected: true, positions: false, creates: true, resource: "sweep/{id}", action: "sweep" };
routes.post("/sweeps/:id", sweep, async (req, res) => {
  for (const [table, row] of [
    ["ports", "a"],
    ["ports", "b"],
    ["devices", "edge"],
  ])
    await guard.db(req, pool).query(`DELETE FROM ${table} WHERE id = $1`, [row]);
  res.json(null);
});

routes.post("/accounts/:id/credits", { ...common, resource: "account/{id}", action: "credit" }, async (req, res) => {
  await guard.db(req, pool).query("UPDATE accounts SET cents = cents + 1 WHERE id = $1", [req.params.id]);
  res.json(null);
});
app.listen(Number(process.env.PORT), "127.0.0.1");
