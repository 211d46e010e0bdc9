// A service with notes, for the programs of the guide. Its schema has one query and two mutations.
import type { Request, Response } from "express";
import { buildSchema, graphql } from "graphql";
import pg from "pg";
import { Guard, migrate } from "ringfence/express";

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await pool.query("CREATE TABLE IF NOT EXISTS notes (id serial PRIMARY KEY, text text NOT NULL)");
await migrate(pool);
await pool.query("SELECT ringfence.protect('notes', 'note/{id}')");

export const guard = await Guard.connect({
  pool,
  agent: (req: Request) => (req.get("Authorization") === "Bearer bot-token" ? "bot" : undefined),
});

type Note = { id: string; text: string };

async function one(db: pg.Pool, sql: string, ...values: string[]): Promise<Note> {
  const [note] = (await db.query<Note>(sql, values)).rows;
  if (!note) throw new Error("the note does not exist");
  return note;
}

export const resolvers = {
  note: ({ id }: { id: string }) => one(pool, "SELECT * FROM notes WHERE id = $1", id),
  createNote: ({ text }: { text: string }, req: Request) =>
    one(guard.db(req, pool), "INSERT INTO notes (text) VALUES ($1) RETURNING *", text),
  editNote: ({ id, text }: Note, req: Request) =>
    one(guard.db(req, pool), "UPDATE notes SET text = $2 WHERE id = $1 RETURNING *", id, text),
};

const schema = buildSchema(`
  type Note { id: ID!, text: String! }
  type Query { note(id: ID!): Note }
  type Mutation { createNote(text: String!): Note, editNote(id: ID!, text: String!): Note }`);

export async function serveGraphql(req: Request, res: Response): Promise<void> {
  const { query: source, variables: variableValues, operationName } = req.body;
  res.json(await graphql({ schema, source, variableValues, operationName, rootValue: resolvers, contextValue: req }));
}
