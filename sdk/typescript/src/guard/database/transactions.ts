/** The transactions that the guard begins on a pool. */
import type { ClientBase, Pool, PoolClient } from "pg";
import { Batch, type Row, type Step } from "./batch.js";
import { resultOf } from "./calls.js";
import { DeadlineExceeded, isOutage } from "./database.js";

const BEGIN: Step = ["BEGIN ISOLATION LEVEL READ COMMITTED"];
/** The time for a transaction that runs no code of the application. */
export const DEADLINE_MS = 5000;
/** A pooler queues `BEGIN` while its own connections are in use. */
const BEGIN_DEADLINE_MS = 10_000;

const lockHolders = new WeakSet<ClientBase>();

/** Makes {@link inBatches} release the session's advisory locks before the connection returns to its pool. */
export function unlockAfterTransaction(db: ClientBase): void {
  lockHolders.add(db);
}

/** A transaction whose `BEGIN` and `COMMIT` share the round trips of its first and last statements. */
export class OwnTransaction {
  /** Whether the server has confirmed the `BEGIN`. */
  hasBegun = false;
  #last: Batch | undefined;

  constructor(private readonly db: ClientBase) {}

  /** Once this is true, the transaction may have ended, and no further statement may be sent. */
  get mayHaveCommitted(): boolean {
    return this.#last?.mayHaveEnded ?? false;
  }

  /** Begins the transaction, unless a batch has. Call this before you send a statement on the client. */
  async begin(): Promise<void> {
    if (!this.hasBegun) await this.send([]);
  }

  readonly send = (steps: Step[]): Promise<Row[]> => this.#run(steps, false);

  /** In a failed transaction, the first step fails, so that `COMMIT` cannot silently roll back. */
  readonly commit = (steps: Step[]): Promise<Row[]> => this.#run([...steps, ["COMMIT"]], true);

  #run(steps: Step[], isLast: boolean): Promise<Row[]> {
    if (this.hasBegun) return this.#start(new Batch(steps), isLast);

    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new DeadlineExceeded(BEGIN_DEADLINE_MS)), BEGIN_DEADLINE_MS);
      const batch = new Batch([BEGIN, ...steps], () => {
        this.hasBegun = true;
        clearTimeout(timer);
      });
      this.#start(batch, isLast).then(resolve, (error: Error) => {
        clearTimeout(timer);
        reject(error);
      });
    });
  }

  #start(batch: Batch, isLast: boolean): Promise<Row[]> {
    if (isLast) this.#last = batch;
    return batch.run(this.db);
  }
}

type Work<T> = (db: ClientBase, transaction: OwnTransaction) => Promise<T>;

/** Makes one call in a transaction of its own and in one round trip, and returns its result. */
export async function callAlone<T>(pool: Pool, step: Step, deadlineMs?: number): Promise<T> {
  return resultOf(await inBatches(pool, (_db, transaction) => transaction.commit([step]), deadlineMs));
}

/** Runs `work` after `BEGIN`, so that it can use the client directly. */
export function inTransaction<T>(pool: Pool, work: Work<T>, deadlineMs?: number): Promise<T> {
  return inBatches(
    pool,
    (db, transaction) => transaction.begin().then(() => work(db, transaction)),
    deadlineMs,
  );
}

/**
 * Runs `work`, which begins its transaction, and commits unless it has. `deadlineMs` limits both the wait for a
 * connection and the transaction. A silent connection is closed.
 */
export async function inBatches<T>(pool: Pool, work: Work<T>, deadlineMs?: number): Promise<T> {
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

async function commit<T>(db: ClientBase, work: Work<T>): Promise<T> {
  const transaction = new OwnTransaction(db);
  const result = await work(db, transaction);
  if (transaction.mayHaveCommitted) return result;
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
    const timer = setTimeout(() => reject(new DeadlineExceeded(deadlineMs)), deadlineMs);
    call.finally(() => clearTimeout(timer)).then(resolve, reject);
  });
}
