// Connects the guard to the database in DATABASE_URL, and to the cluster.

import pg from "pg";
import { Guard, migrate } from "ringfence/guard";

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5000 });
pool.on("error", (error) => console.error(error.message));
await pool.query("CREATE TABLE IF NOT EXISTS notes (id text PRIMARY KEY, version integer NOT NULL, text text NOT NULL)");
await migrate(pool);

export const guard = await Guard.connect({ pool });
