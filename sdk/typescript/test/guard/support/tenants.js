// An application whose two tenants are kept apart by row-level security, on each database library.
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import express from "express";
import pg from "pg";
import * as prisma from "../../../../../tests/e2e/guard/prisma/stack/prisma.js";
import * as prisma7 from "../../conformance/_prisma7.js";

export const TABLES = `
  CREATE TABLE notes (id text PRIMARY KEY, version integer NOT NULL DEFAULT 0, text text NOT NULL DEFAULT '', tenant text);
  CREATE TABLE edits (id serial PRIMARY KEY, note text, tenant text DEFAULT current_setting('app.tenant', true));
  ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
  CREATE POLICY tenant ON notes USING (tenant = current_setting('app.tenant', true));
  SELECT ringfence.protect('notes', 'note/{id}');
  GRANT USAGE ON SCHEMA ringfence TO app;
  GRANT ALL ON ALL TABLES IN SCHEMA public, ringfence TO app;
  GRANT ALL ON ALL SEQUENCES IN SCHEMA public, ringfence TO app`;
export const SET_TENANT = "SELECT set_config('app.tenant', $1, $2)";

/**
 * A library has a `shared` client, or one for the connection that middleware has given the request. `edit` counts
 * an edit of a note, logs its label, and returns the number of the notes that it can see.
 */
export const LIBRARIES = {
  pg: {
    driver: pg,
    async edit(db, { id, label }, cache) {
      await db.query("UPDATE notes SET version = version + 1 WHERE id = $1", [id]);
      await cache();
      await db.query("INSERT INTO edits (note) VALUES ($1)", [label]);
      return (await db.query("SELECT FROM notes")).rowCount;
    },
  },
  Drizzle: {
    driver: pg,
    open: (pool) => drizzle(pool),
    edit: (db, { id, label }, cache) =>
      db.transaction(async (tx) => {
        await tx.execute(sql`UPDATE notes SET version = version + 1 WHERE id = ${id}`);
        await cache();
        await tx.execute(sql`INSERT INTO edits (note) VALUES (${label})`);
        return (await tx.execute(sql`SELECT FROM notes`)).rowCount;
      }),
  },
  Prisma: {
    driver: prisma.pg,
    open: prisma.open,
    shared: true,
    edit: (db, { id, label, tenant }, cache) =>
      db.transaction(async (tx) => {
        const { Edit, Note } = tx.orm.public;
        await prisma.execute(tx, "SELECT set_config('app.tenant', $1, true)", tenant);
        await prisma.execute(tx, "UPDATE notes SET version = version + 1 WHERE id = $1", id);
        await cache();
        await Edit.create({ note: label });
        return (await Note.all()).length;
      }),
  },
  Prisma7: {
    driver: prisma7.pg,
    open: (pool) => new prisma7.PrismaClient({ adapter: new prisma7.PrismaPg(pool) }),
    shared: true,
    async edit(db, { id, label, tenant, isInteractive }, cache) {
      const queries = (on) => [
        on.$executeRawUnsafe(SET_TENANT, tenant, true),
        on.note.updateMany({ where: { id }, data: { version: { increment: 1 } } }),
        on.edit.create({ data: { note: label } }),
        on.note.count(),
      ];
      if (!isInteractive) return (await db.$transaction(queries(db))).at(-1);
      return db.$transaction(
        async (tx) => {
          let result;
          for (const query of queries(tx)) result = await cache().then(() => query);
          return result;
        },
        { maxWait: 60_000, timeout: 60_000 },
      );
    },
  },
};

/** Each framework's handler for `work(request, body)`, and its way to run `setUp(request, res)` before all routes. */
export const STYLES = {
  Express: {
    handler: (work) => async (req, res) => res.json(await work(req, req.body)),
    before: (app, setUp) => app.use(express.json(), (req, res, next) => setUp(req, res).then(() => next())),
  },
  Fastify: {
    handler: (work) => (request) => work(request, request.body),
    before: (app, setUp) => app.addHook("onRequest", (request, reply) => setUp(request, reply.raw)),
  },
  Hono: {
    handler: (work) => async (c) => c.json(await work(c, c.req.method !== "PUT" || (await c.req.json()))),
    before: (app, setUp) => app.use((c, next) => setUp(c, c.env.outgoing).then(next)),
  },
};
