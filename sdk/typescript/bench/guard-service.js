// The Express service of bench/sdk_guard.py: one update, with the guard and with an idempotency record.
import { createHash } from "node:crypto";
import express from "express";
import pg from "pg";
import { Guard, guardRoutes, migrate } from "ringfence/express";

const READ = "SELECT version FROM items WHERE id = $1";
const UPDATE = `UPDATE items SET version = version + 1, title = $2
  WHERE id = $1 AND version = ANY ($3) RETURNING version`;
const INSERT_RECORD = "INSERT INTO records VALUES ('orchestrator:planner', $1, $2, 200, '[]', $3)";

const { CONNECTIONS, DATABASE_URL, JWKS, PORT } = process.env;
const pool = new pg.Pool({ connectionString: DATABASE_URL, max: Number(CONNECTIONS), idleTimeoutMillis: 0 });
await migrate(pool);

const app = express();
const routes = guardRoutes(
  app,
  await Guard.connect({ pool, jwks: JSON.parse(JWKS), unguarded: ["PUT /baseline/{id}"] }),
);

app.put("/baseline/:id", express.json(), async (req, res) => {
  const { title } = req.body;
  const body = JSON.stringify({ title });
  const fingerprint = createHash("sha256").update(body).digest("hex");
  const db = await pool.connect();
  try {
    await db.query("BEGIN");
    await db.query(INSERT_RECORD, [req.get("idempotency-key"), fingerprint, Buffer.from(body)]);
    const { rows } = await db.query(UPDATE, [req.params.id, title, [JSON.parse(req.get("if-match"))]]);
    await db.query(rows[0] ? "COMMIT" : "ROLLBACK");
    if (rows[0]) res.set("etag", `"${rows[0].version}"`).json({ title });
    else res.sendStatus(412);
  } finally {
    db.release();
  }
});

routes.put(
  "/guarded/:id",
  { resource: "item/{id}", action: "update" },
  async (write, { title }, { params: { id } }) => {
    const { version } = await write.fencedUpdate([UPDATE, [id, title, write.versions]], [READ, [id]]);
    return { body: { title }, version };
  },
);

app.listen(Number(PORT), "127.0.0.1");
