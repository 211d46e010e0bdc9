// Writes through Drizzle, whose statements run in the guard's transaction.

import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import express from "express";
import type pg from "pg";
import { guardRoutes } from "ringfence/express";
import { guard, pool } from "./db.js";
import { EDIT } from "./notes.js";

const notes = pgTable("notes", { id: text().primaryKey(), version: integer().notNull(), text: text().notNull() });
const open = (pool: pg.Pool) => drizzle(pool);
const orm = open(pool);

const app = express();
guardRoutes(app, guard).put("/notes/:id", EDIT, async (write, { text }, req) => {
  const db = guard.db(req, orm, open);
  const id = String(req.params.id);
  const [current] = await db.select().from(notes).where(eq(notes.id, id)).for("update");
  write.checkVersion(current?.version);
  const note = { id, text, version: write.nextVersion(current?.version) };
  await db.insert(notes).values(note).onConflictDoUpdate({ target: notes.id, set: note });
  return { body: { text }, version: note.version };
});
app.listen(8080, "127.0.0.1");
