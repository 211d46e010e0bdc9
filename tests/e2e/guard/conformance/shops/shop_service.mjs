// The routes of `examples/shop`, and one that deletes a product. An edit reads a header that it does not declare.
import { createRequire } from "node:module";

const require = createRequire(new URL("../../../../../sdk/typescript/package.json", import.meta.url));
const express = require("express");
const { Pool } = require("pg");
const { Guard, guardRoutes } = require("ringfence/express");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
const guard = await Guard.connect({ pool, agent: () => "bot-pricing" });
const app = express().use(express.json());
const routes = guardRoutes(app, guard);
const product = { resource: "product/{id}", protected: true };

app.get("/products/:id", async (req, res) => {
  const { rows } = await pool.query("SELECT cents FROM products WHERE id = $1", [req.params.id]);
  res.json(rows[0]);
});
routes.etag("/products/:id", product.resource);

routes.put("/products/:id", { ...product, action: "edit" }, async (req, res) => {
  const update = "UPDATE products SET cents = $2 WHERE id = $1";
  await guard.db(req, pool).query(update, [req.params.id, req.body.cents * (req.get("X-Factor") ?? 1)]);
  res.json(req.body);
});

routes.delete("/products/:id", { ...product, action: "delete" }, async (req, res) => {
  await guard.db(req, pool).query("DELETE FROM products WHERE id = $1", [req.params.id]);
  res.sendStatus(204);
});

const creation = { resource: "products/new", action: "create", protected: true, creates: true };
routes.post("/products", creation, async (req, res) => {
  const insert = "INSERT INTO products (cents) VALUES ($1) RETURNING id";
  const { rows } = await guard.db(req, pool).query(insert, [req.body.cents]);
  res.json(rows[0].id);
});

app.listen(Number(process.env.PORT), "127.0.0.1");
