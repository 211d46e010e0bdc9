// The parts of an existing Express application. Nothing here knows of the guard.

import type { NextFunction, Request, Response } from "express";
import pg from "pg";

declare global {
  namespace Express {
    interface Request {
      user?: { name: string; isAgent: boolean };
    }
  }
}

// These stand for the application's real accounts.
const USERS = new Map([
  ["Bearer ann-token", { name: "ann", isAgent: false }],
  ["Bearer bot-token", { name: "bot", isAgent: true }],
]);

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5000 });
pool.on("error", (error) => console.error(error.message));

export function authenticate(req: Request, res: Response, next: NextFunction): void {
  req.user = USERS.get(req.get("Authorization") ?? "");
  if (req.user) next();
  else res.sendStatus(401);
}

export async function readNote(req: Request, res: Response): Promise<void> {
  const { rows } = await pool.query("SELECT * FROM notes WHERE id = $1", [req.params.id]);
  res.status(rows[0] ? 200 : 404).json(rows[0]);
}

export async function createNote(req: Request, res: Response): Promise<void> {
  const { rows } = await pool.query("INSERT INTO notes (text) VALUES ($1) RETURNING *", [req.body.text]);
  res.status(201).json(rows[0]);
}

export async function editNote(req: Request<{ id: string }>, res: Response): Promise<void> {
  const { rows } = await pool.query("UPDATE notes SET text = $2 WHERE id = $1 RETURNING *", [req.params.id, req.body.text]);
  res.status(rows[0] ? 200 : 404).json(rows[0]);
}
