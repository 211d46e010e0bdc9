// Express 5 with Drizzle.
import { eq, sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import express from "express";
import { serve } from "./_express.js";
import { connect } from "./_notes.js";

const notes = pgTable("notes", { id: text().primaryKey(), version: integer(), text: text() });
const edits = pgTable("edits", { note: text() });

function storeOf(db) {
  return {
    version: async (id) => (await db.select().from(notes).where(eq(notes.id, id)))[0]?.version,
    save: (id, version, text) =>
      db
        .insert(notes)
        .values({ id, version, text })
        .onConflictDoUpdate({ target: notes.id, set: { version, text } }),
    append: (note) => db.insert(edits).values({ note }),
    execute: (text) => db.execute(sql.raw(text)),
    transaction: (work) => db.transaction((tx) => work(storeOf(tx))),
  };
}

const service = await connect();
const usual = drizzle(service.pool);
serve(express(), service, (_write, req) => storeOf(service.guard.db(req, usual, drizzle)));
