// A guarded Express service that stores which artifact each release points to. See README.md.
import express from "express";
import pg from "pg";
import { Guard, Rejection, guardRoutes, migrate, sendRejection, versionHeaders } from "ringfence/express";
import { parseRelease } from "./release.js";

const TABLE = `CREATE TABLE IF NOT EXISTS releases
  (id text PRIMARY KEY, version bigint NOT NULL, artifact text NOT NULL)`;
const READ = "SELECT version, artifact FROM releases WHERE id = $1";
const CREATE = `INSERT INTO releases VALUES ($1, ringfence.next_version(NULL), $2)
  ON CONFLICT DO NOTHING RETURNING version`;
const UPDATE = `UPDATE releases SET version = ringfence.next_version(version), artifact = $2
  WHERE id = $1 AND version = ANY ($3) RETURNING version`;

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5000 });
pool.on("error", (error) => console.error(`lost an idle database connection: ${error.message}`));
await pool.query(TABLE);
await migrate(pool);

const app = express();
const routes = guardRoutes(app, await Guard.connect({ pool }));

routes.put(
  "/v1/releases/:id",
  { resource: "release/{id}", action: "deploy", command: parseRelease, previews: true },
  async (write, { artifact }, { params: { id } }) => {
    const change = write.creates ? [CREATE, [id, artifact]] : [UPDATE, [id, artifact, write.versions]];
    const { version } = await write.fencedUpdate(change, [READ, [id]]);
    return { body: { artifact }, version, changed: ["artifact"] };
  },
);

app.get("/v1/releases/:id", async ({ params: { id } }, res) => {
  // PostgreSQL text cannot contain NUL.
  const [release] = id.includes("\0") ? [] : (await pool.query(READ, [id])).rows;
  if (!release) return sendRejection(res, new Rejection("not_found", "release not found"));
  res.set(versionHeaders(release.version, `release/${id}`)).json({ artifact: release.artifact });
});

const server = app.listen(Number(process.env.PORT ?? 8080), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(`listening http://127.0.0.1:${server.address().port}`);
});
