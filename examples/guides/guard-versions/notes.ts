// The route's options and its handler, which do not depend on a framework.

import { Rejection, type Write, type WriteResult } from "ringfence/guard";

const SAVE = "INSERT INTO notes VALUES ($1, $2, $3) ON CONFLICT (id) DO UPDATE SET version = $2, text = $3";

export const EDIT = { resource: "note/{id}", action: "edit", command: parseNote };

function parseNote(body: unknown): { text: string } {
  const { text } = (body ?? {}) as { text?: unknown };
  if (typeof text !== "string") throw new Rejection("invalid_field", "`text` must be a string", { field: "text" });
  return { text };
}

export async function saveNote(write: Write, id: string, text: string): Promise<WriteResult> {
  const { rows } = await write.db.query<{ version: number }>("SELECT version FROM notes WHERE id = $1 FOR UPDATE", [id]);
  write.checkVersion(rows[0]?.version);
  const version = write.nextVersion(rows[0]?.version);
  await write.db.query(SAVE, [id, version, text]);
  return { body: { text }, version };
}
