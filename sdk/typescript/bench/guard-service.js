// The Express service of bench/sdk_guard.py: that of docs/guides/guard-typescript.md, with and without its guard.
import express from "express";
import pg from "pg";

const READ = "SELECT cents FROM products WHERE id = $1";
const UPDATE = "UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents";
const INSERT_RECORD = "INSERT INTO records VALUES ('bot', $1, $2, 200, '[]', $3)";

const { CONNECTIONS, DATABASE_URL, PORT, RINGFENCE_URL } = process.env;
const pool = new pg.Pool({ connectionString: DATABASE_URL, max: Number(CONNECTIONS), idleTimeoutMillis: 0 });
const app = express().use(express.json());

async function update(db, req) {
  const { rows } = await db.query(UPDATE, [req.params.id, req.body.cents]);
  return rows[0];
}

async function editWithRecord(req, res) {
  const body = JSON.stringify(req.body);
  const db = await pool.connect();
  try {
    await db.query("BEGIN");
    await db.query(INSERT_RECORD, [req.get("idempotency-key"), body, Buffer.from(body)]);
    const price = await update(db, req);
    await db.query("COMMIT");
    res.json(price);
  } finally {
    db.release();
  }
}

if (RINGFENCE_URL) {
  // The baseline must not import the guard, which patches the driver.
  const { Guard, guardRoutes } = await import("ringfence/express");
  const guard = await Guard.connect({ pool, agent: (req) => (req.get("authorization") ? "bot" : undefined) });
  const routes = guardRoutes(app, guard);

  app.get("/products/:id", async (req, res) => res.json((await pool.query(READ, [req.params.id])).rows[0]));
  routes.etag("/products/:id", "shop/products/{id}", { direct: true });
  routes.put(
    "/products/:id",
    { resource: "shop/products/{id}", action: "edit", protected: true },
    async (req, res) => {
      res.json(await update(guard.db(req, pool), req));
    },
  );
} else {
  app.put("/products/:id", editWithRecord);
}

app.listen(Number(PORT), "127.0.0.1");
