/** Calls of the functions in the schema's `api/` directory. */
import type { ClientBase, Pool } from "pg";
import type { Row, Step } from "./batch.js";

/** The arguments by name. `undefined` leaves the parameter's default, and JSON is passed as text. */
export type Arguments = Record<string, string | number | boolean | Buffer | string[] | null | undefined>;

/** Returns the statement for a call. By default, it selects the result as JSON, which no type parser changes. */
export function call(
  name: string,
  named: Arguments = {},
  select = (expression: string) => `SELECT to_jsonb(${expression})::text`,
): Step {
  const list: string[] = [];
  const values: (string | Buffer)[] = [];
  for (const parameter in named) {
    const value = named[parameter];
    if (value === undefined) continue;
    const isLiteral = value === null || typeof value === "boolean";
    list.push(`${parameter} => ${isLiteral ? String(value) : `$${values.push(encode(value))}`}`);
  }
  return [select(`${name}(${list.join(", ")})`), values];
}

function encode(value: string | number | Buffer | string[]): string | Buffer {
  if (typeof value === "number") return String(value);
  return Array.isArray(value)
    ? `{${value.map((item) => `"${item.replace(/["\\]/g, "\\$&")}"`).join()}}`
    : value;
}

/** Returns the JSON in the last row of a batch. */
export function resultOf<T>(rows: Row[]): T {
  return JSON.parse(rows.at(-1)?.[0] ?? "null") as T;
}

/** Sends one statement of {@link call}, and returns its result. */
export async function ask<T>(db: ClientBase | Pool, [sql, values]: Step): Promise<T> {
  const { rows } = await db.query<Record<string, string | null>>(sql, values);
  return resultOf(rows.map((row) => Object.values(row)));
}

/** Returns a string literal, for a script, which can have no parameters. */
export function literal(text: string): string {
  return `E'${text.replace(/['\\]/g, "$&$&")}'`;
}
