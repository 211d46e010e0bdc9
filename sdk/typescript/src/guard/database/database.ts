/** The pools and the error classes of `pg`. */
import type { ClientBase, Pool } from "pg";
import { parseJson } from "../../transport/wire.js";
import { Rejection } from "../common/rejection.js";
import type { Attempt } from "../write/attempt.js";
import { type Refusal, rejectionFor } from "./verdict.js";

/** Runs `work` in a `READ COMMITTED` transaction. Resolves after the commit, or rolls back and rejects. */
export type Transaction = (work: (db: ClientBase) => Promise<void>) => Promise<unknown>;

interface WrappedError {
  code?: string;
  message?: string;
  detail?: string;
  routine?: string;
  constraint?: string;
  syscall?: string;
  originalCode?: string;
  cause?: WrappedError;
  meta?: { driverAdapterError?: WrappedError };
}

/** Lock timeout, deadlock, serialization failure and statement timeout. */
const BUSY_STATES = ["55P03", "40P01", "40001", "57014"];
/** The server's functions that report a lock timeout, and the `RAISE` with which a write yields to people. */
const YIELDING_ROUTINES = ["ProcessInterrupts", "exec_stmt_raise"];
/** A failed connection, a lack of resources, a shutdown, a standby, or a database that is being restored. */
const OUTAGE_STATES = /^(08|53|57P|25006|25P03|55000|3D000|ECONN|ETIMEDOUT|E(HOST|NET)UNREACH)/;
/** `pg` gives its own errors no code or class. */
const OUTAGE_MESSAGES =
  /^(Connection terminated|timeout (exceeded|expired)|Query read timeout)|is not queryable$/;

export const OLD_SCHEMA =
  "the database's `ringfence` schema is too old for this guard; the service's owner must call `await migrate(pool)`";

export class DeadlineExceeded extends Error {
  constructor(deadlineMs: number) {
    super(`the database or its pool did not respond in ${deadlineMs} ms`);
  }
}

/** Accepts any object that behaves like a `pg.Pool`, because applications wrap theirs. */
export async function checkPool(pool: Pool): Promise<void> {
  const isPool = hasMethods(pool, "connect", "query") && !("connectionParameters" in pool);
  const client = isPool ? await pool.connect() : undefined;
  if (hasMethods(client, "release")) client?.release();
  if (!hasMethods(client, "query", "release", "on", "off")) {
    throw new TypeError(
      "`pool` must be a `pg.Pool`, not a single client, another driver or an ORM; create one with " +
        "`new pg.Pool(…)`, and use Drizzle or Prisma through `guard.db`",
    );
  }
}

function hasMethods(value: unknown, ...names: string[]): boolean {
  return names.every((name) => typeof (value as Record<string, unknown> | undefined)?.[name] === "function");
}

/** Evaluates an SQL expression, independently of the application's type parsers. */
export async function evaluate<T>(
  db: ClientBase | Pool,
  expression: string,
  values: unknown[] = [],
): Promise<T> {
  const { rows } = await db.query<{ value: string | null }>(
    `SELECT to_jsonb(${expression})::text AS value`,
    values,
  );
  return JSON.parse(rows[0]?.value ?? "null") as T;
}

/** Returns the rejection that an error stands for, if any. */
export function asRejection(error: unknown, attempt?: Attempt): Rejection | undefined {
  if (error instanceof Rejection) return error;
  const refusal = raisedRefusal(error);
  if (refusal) return rejectionFor(refusal, attempt);
  if (!BUSY_STATES.includes(sqlState(error))) return undefined;
  return new Rejection("busy", "the database is busy and nothing was written; retry the request");
}

/** `NOWAIT` has the same SQLSTATE as a lock timeout, and messages are translated. */
export function isFailedNowait(error: unknown): boolean {
  const { code, routine = "" } = (error ?? {}) as WrappedError;
  return code === "55P03" && !YIELDING_ROUTINES.includes(routine);
}

/** Returns whether the guard's schema has raised an error about its setup, such as a table that it cannot check. */
export function isSetupError(error: unknown): error is Error {
  return sqlState(error) === "RF500";
}

/** Returns whether a function of the guard is missing. A restore can bring an old schema back after the check at startup. */
export function isOldSchema(error: unknown): boolean {
  return (
    /^(42883|3F000)$/.test(sqlState(error)) && /\bringfence\b/.test((error as WrappedError).message ?? "")
  );
}

/** Returns whether the triggers have rejected an agent's change outside its guarded write. */
export function isUnguardedChange(error: unknown): error is Error {
  return isSetupError(error) && (error as WrappedError).constraint === "ringfence_agent";
}

export function isLockTimeout(error: unknown): boolean {
  return sqlState(error) === "55P03" && !isFailedNowait(error);
}

/** Returns whether PostgreSQL has failed a statement, and the connection still works. */
export function isServerError(error: unknown): boolean {
  return (error as WrappedError | undefined)?.routine !== undefined && !isOutage(error);
}

/** The checks of protected tables raise their verdict, because they can run as late as the commit. */
export function raisedRefusal(error: unknown): Refusal | undefined {
  const state = sqlState(error);
  if (!/^RF(403|409|412|428|503)$/.test(state)) return undefined;
  const { detail, cause } = error as WrappedError;
  const refusal = parseJson(detail ?? cause?.detail ?? "") as Refusal | undefined;
  // `refuse_unguarded` raises this state too, for a mistake of the handler that no read can remedy.
  if (state === "RF428" && !refusal?.resources) return undefined;
  return refusal?.verdict === "refused" ? refusal : undefined;
}

/** Returns whether an error of the guard's own statements means that the database is unavailable for now. */
export function isOutage(error: unknown): boolean {
  if (error instanceof DeadlineExceeded || OUTAGE_STATES.test(sqlState(error))) return true;
  const { syscall, message = "", cause } = (error ?? {}) as WrappedError;
  return syscall !== undefined || OUTAGE_MESSAGES.test(message) || OUTAGE_MESSAGES.test(cause?.message ?? "");
}

/** Returns whether an error from `COMMIT` proves a rollback, as that of a deferred constraint does. */
export function provesRollback(error: unknown): boolean {
  return /^(22|23|P0|RF|40001|40P01|55P03)/.test(sqlState(error));
}

function sqlState(error: unknown): string {
  // Drizzle and Prisma wrap the driver's error.
  const { code, cause, meta } = (error ?? {}) as WrappedError;
  return String(meta?.driverAdapterError?.cause?.originalCode ?? code ?? cause?.code ?? cause?.originalCode);
}
