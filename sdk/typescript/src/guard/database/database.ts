/** Transactions and error classes of `pg`. */
import type { ClientBase, Pool, PoolClient } from "pg";
import { parseJson } from "../../transport/wire.js";
import { Rejection } from "../common/rejection.js";
import type { Attempt } from "../write/attempt.js";
import { Batch, type Step } from "./batch.js";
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
/** The server's functions that report a lock timeout, and the `RAISE` in `ringfence.yield_to_people`. */
const YIELDING_ROUTINES = ["ProcessInterrupts", "exec_stmt_raise"];
/** A failed connection, a lack of resources, a shutdown, a standby, or a database that is being restored. */
const OUTAGE_STATES = /^(08|53|57P|25006|25P03|55000|3D000|ECONN|ETIMEDOUT|E(HOST|NET)UNREACH)/;
/** `pg` gives its own errors no code or class. */
const OUTAGE_MESSAGES =
  /^(Connection terminated|timeout (exceeded|expired)|Query read timeout)|is not queryable$/;

/** The time for a transaction that runs no code of the application. */
export const DEADLINE_MS = 5000;
/** A pooler queues `BEGIN` while its own connections are in use. */
const BEGIN_DEADLINE_MS = 10_000;

class DeadlineExceeded extends Error {}

const lockHolders = new WeakSet<ClientBase>();

/** Makes {@link inTransaction} release the session's advisory locks before the connection returns to its pool. */
export function unlockAfterTransaction(db: ClientBase): void {
  lockHolders.add(db);
}

/** Lets the work of {@link inTransaction} send the commit together with its last statements. */
export class Commit {
  #batch: Batch | undefined;

  /** Once this is true, the transaction may have ended, and no further statement may be sent. */
  get mayHaveRun(): boolean {
    return this.#batch?.mayHaveEnded ?? false;
  }

  /** In a failed transaction, the first step fails, so that `COMMIT` cannot silently roll back. */
  after(db: ClientBase, steps: Step[]): Promise<unknown> {
    this.#batch = new Batch([...steps, ["COMMIT"]]);
    return this.#batch.run(db);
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

/** `deadlineMs` limits both the wait for a connection and the transaction. A silent connection is closed. */
export async function inTransaction<T>(
  pool: Pool,
  work: (db: ClientBase, commit: Commit) => Promise<T>,
  deadlineMs?: number,
): Promise<T> {
  const db = await connect(pool, deadlineMs);
  let broken = false;
  // A handler may never return, so a broken connection leaves the pool at once.
  const onError = () => {
    if (!broken) db.release(true);
    broken = true;
  };
  // The pool does not listen to a client that is checked out, and an unhandled event ends the process.
  db.on("error", onError);
  try {
    return await within(deadlineMs, commit(db, work));
  } catch (error) {
    // A connection to a former primary still works, but can never write again.
    if (isOutage(error)) onError();
    else await within(DEADLINE_MS, db.query("ROLLBACK")).catch(onError);
    throw error;
  } finally {
    if (lockHolders.delete(db) && !broken) {
      await within(DEADLINE_MS, db.query("SELECT pg_advisory_unlock_all()")).catch(onError);
    }
    if (!broken) db.release(false);
    db.off("error", onError);
  }
}

async function commit<T>(db: ClientBase, work: (db: ClientBase, commit: Commit) => Promise<T>): Promise<T> {
  await within(BEGIN_DEADLINE_MS, db.query("BEGIN ISOLATION LEVEL READ COMMITTED"));
  const early = new Commit();
  const result = await work(db, early);
  if (early.mayHaveRun) return result;
  const { command } = await db.query("COMMIT");
  if (command !== "COMMIT") throw new Error("the transaction was rolled back because a statement failed");
  return result;
}

async function connect(pool: Pool, deadlineMs: number | undefined): Promise<PoolClient> {
  const connecting = pool.connect();
  try {
    return await within(deadlineMs, connecting);
  } catch (error) {
    // A request cannot leave the pool's queue.
    connecting.then((db) => db.release()).catch(() => undefined);
    throw error;
  }
}

function within<T>(deadlineMs: number | undefined, call: Promise<T>): Promise<T> {
  if (deadlineMs === undefined) return call;
  return new Promise((resolve, reject) => {
    const expire = () =>
      reject(new DeadlineExceeded(`the database or its pool did not respond in ${deadlineMs} ms`));
    const timer = setTimeout(expire, deadlineMs);
    call.finally(() => clearTimeout(timer)).then(resolve, reject);
  });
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
