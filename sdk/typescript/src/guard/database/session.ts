/** The guard's transaction as a handler sees it. The handler's own transactions are savepoints until they commit. */
import type { ClientBase, PoolClient, QueryResult } from "pg";
import { override } from "../common/held.js";
import type { Rejection } from "../common/rejection.js";
import type { Attempt } from "../write/attempt.js";
import { Autocommit, CHECK_CHANGES, mentionsUnlock } from "./autocommit.js";
import { literal } from "./calls.js";
import { CommitGroup } from "./commit-group.js";
import { asRejection, isFailedNowait, isServerError, isSetupError, raisedRefusal } from "./database.js";
import { Listeners, unnamed } from "./leftovers.js";
import { keepContext, withTag } from "./tags.js";
import { overlay, sharedConnection } from "./pool.js";
import { type Query, isSubmittable, textOf, watchingErrors, withConventions } from "./queries.js";
import { asRole } from "./roles.js";
import {
  type Control,
  controlOf,
  endsTransaction,
  hasNestedWrite,
  isPlainStatement,
  isPlainWrite,
} from "./statements.js";
import { canSurround } from "./surrounded.js";
import { unlockAfterTransaction } from "./transactions.js";

/** Makes a handler's changes durable, and continues its write in a new transaction. */
export interface Committer {
  /** Runs all checks. Returns the function that commits, unless nothing has been written. */
  prepare(): Promise<(() => Promise<void>) | undefined>;
}

/** With `savepoint`, a handler's commit is durable only with the guard's. With `forbidden`, it fails the write. */
export type Commits = Committer | "savepoint" | "forbidden";

/** A client of a handler. */
export interface SessionClient extends PoolClient {
  /** Returns whether an update of a table that keeps its values is checked against the read positions. */
  checksRows(table: string): Promise<boolean>;
}

type Method = (...parameters: unknown[]) => unknown;

const COMPARING = ["UPDATE", "DELETE", "MERGE"];
const WRITING = [...COMPARING, "INSERT", "COPY", "TRUNCATE"];
const FAILED_TRANSACTION = "25P02";
const SAVEPOINT = "SAVEPOINT ringfence_nested";
/** `SET LOCAL ROLE` outlives the release of its savepoint. */
const SAVE_ROLE = "SELECT set_config('ringfence_handler.nested_role', current_setting('role'), true)";
const RESTORE_ROLE = `SELECT set_config('role', current_setting('ringfence_handler.nested_role'), true)
  WHERE current_setting('ringfence_handler.nested_role') NOT IN ('', current_setting('role'))`;
const HAS_ENDED = "the guarded write has ended; await every query in the handler";
const ENDS_TRANSACTION =
  "the handler tried to end the guard's transaction; return to commit the write, or throw to roll it back";
const UNSUPPORTED =
  "a transaction inside a handler begins as a savepoint; send a plain BEGIN, COMMIT or ROLLBACK as a separate " +
  "query, with no isolation level or access mode";
const FORBIDDEN =
  "the handler commits, but the route's `transaction` function owns the transaction; if the route has no effect " +
  "outside the database, declare it `atomic`";
const COMMIT_WAITS =
  "the handler commits one transaction while another stays open, and they share a connection; end the other " +
  "one first, or if the route has no effect outside the database, declare it `atomic`";
const OVERLAPS =
  "a transaction inside the handler failed while other statements ran beside it, and they cannot be rolled " +
  "back separately; await the transaction before you send them";

export class Session {
  /** Whether a query has completed that can have read or compared a version. */
  hasRead = false;
  /** Whether the application may have read the version under a lock, in a way that the session cannot see. */
  mayHaveRead = false;
  /** Whether the handler's last commit has made its changes durable. */
  isDurable = false;
  #restoreClient: (() => void) | undefined;
  #ended = false;
  /** A misuse fails the write even if the handler catches the error. */
  #misuse: Error | undefined;
  /** So does a statement that the database rejects for the guard, and on a protected route, a lock conflict. */
  #rejection: Rejection | undefined;
  /** The clients with an open transaction. Transactions that overlap share one savepoint. */
  readonly #open = new Set<object>();
  /** Whether the savepoint covers more than the statements of one transaction. */
  #isShared = false;
  #queries = 0;
  /** The commits that wait for the other open transactions. */
  #group: CommitGroup | undefined;
  /** A real commit takes several statements, between which no other may run. */
  #committing: Promise<void> | undefined;
  /** The clients whose commit has failed. A query builder then sends a rollback. */
  readonly #failed = new Set<object>();
  /** Whether a statement since the last real commit would have committed by itself. */
  #hasAutocommitted = false;
  readonly #autocommit: Autocommit;
  readonly #listeners: Listeners;
  /** Whether the handler expects a statement outside its own transactions to commit, or to fail, by itself. */
  #expectsAutocommit: boolean;
  /** Whether the handler was not written for the guard. */
  readonly #isOrdinary: boolean;

  constructor(
    readonly db: ClientBase,
    /** Returns the role of the guard's own statements. */
    private readonly role: () => string,
    private readonly attempt: Attempt,
    private readonly commits: Commits,
    /** A savepoint that directly precedes the handler. */
    savepoint?: string,
  ) {
    this.#listeners = new Listeners(db);
    this.#autocommit = new Autocommit((sql) => this.send(sql), role, savepoint);
    this.#expectsAutocommit = this.#isOrdinary = attempt.protection === true;
  }

  /** Whether the handler's statements have certainly left the connection with the guard's role. */
  get hasGuardRole(): boolean {
    return this.#autocommit.hasGuardRole;
  }

  get hasWaitingCommit(): boolean {
    return this.#group !== undefined;
  }

  /** Returns a client that has its own nested transaction, as each client of a pool would. */
  client(): PoolClient {
    const owner = {};
    return overlay(this.db as PoolClient, {
      ...this.#listeners.membersOf(owner),
      connection: sharedConnection(this.db),
      query: (query: Query, ...rest: unknown[]) => this.#query(owner, unnamed(this.db, query), rest),
      release: () => {
        this.#listeners.release(owner);
        if (this.#open.has(owner) && !this.#ended) this.#rollBack(owner).catch(() => undefined);
      },
      end: () => {
        throw this.fail(ENDS_TRANSACTION);
      },
      checksRows: (table: string) => this.#checksRows(owner, table),
    });
  }

  async #checksRows(owner: object, table: string): Promise<boolean> {
    while (this.#committing) await this.#committing;
    this.#admit(owner, undefined);
    const question = `SELECT WHERE ringfence.inspect_write('checks_rows', relation => ${literal(table)}) = 'true'`;
    const results = (await this.#sendControl(asRole(this.role(), question).join("; "))) as QueryResult[];
    return results[1]!.rowCount === 1;
  }

  /** Keeps the underlying client from ending the transaction, because a helper can pass it to the handler. */
  protectClient(): void {
    const { db } = this;
    // Without the guard, the handler would be in the helper's transaction too.
    this.#expectsAutocommit = false;
    // If the client is a proxy, `db.query` may be a wrapper that would call the replacement.
    const own = Object.getOwnPropertyDescriptor(db, "query");
    const send: unknown = own ? own.value : (Object.getPrototypeOf(db) as { query?: unknown } | null)?.query;
    if (typeof send !== "function" || !(own?.configurable ?? Object.isExtensible(db))) return;
    this.#restoreClient = override(db, {
      query: (query: Query, ...rest: unknown[]) => {
        if (!endsTransaction(textOf(query))) {
          return this.#watch([query, ...rest], (send as Method).bind(db));
        }
        this.fail(ENDS_TRANSACTION);
        return this.#query(db, query, rest);
      },
    });
  }

  /** Throws unless the handler's statements can be committed. */
  check(): void {
    this.checkMisuse();
    if (this.#open.size > 0)
      throw new Error("the handler left a transaction open; await it before returning");
  }

  checkRejection(): void {
    if (this.#rejection) throw this.#rejection;
  }

  readonly #noteError = (error: unknown): void => {
    const isBinding = this.#isOrdinary ? !isFailedNowait(error) : raisedRefusal(error) !== undefined;
    if (isBinding) this.#rejection ??= asRejection(error, this.attempt);
    if (this.#isOrdinary && isSetupError(error)) this.fail(error);
  };

  checkMisuse(): void {
    if (this.#misuse) throw this.#misuse;
  }

  /** A task that outlives the handler, as in a failed `Promise.all`, must not write after the rollback. */
  async end(): Promise<void> {
    this.#ended = true;
    this.#autocommit.end();
    this.#restoreClient?.();
    this.#listeners.end();
    this.#endGroup(() => Promise.reject(this.fail(COMMIT_WAITS)));
    await this.#committing;
  }

  /** After the handler's own failure, commits what a person's request would have kept. Throws its rejection. */
  async commitAutocommitted(): Promise<void> {
    if (typeof this.commits === "string" || !this.#hasAutocommitted) return;
    if (this.#open.size > 0 && this.#isShared) throw this.fail(OVERLAPS);
    if (this.#open.size > 0) await this.send(`ROLLBACK TO ${SAVEPOINT}`);

    const commit = await this.commits.prepare().catch((error: Error) => {
      const rejection = asRejection(error, this.attempt);
      // An aborted transaction or a deferred constraint leaves nothing to keep.
      if (rejection || !isServerError(error) || isSetupError(error)) throw rejection ?? error;
    });
    await commit?.();
  }

  /** Has the calling conventions of `pg`: a promise, a callback, or a query object such as a cursor. */
  #query(owner: object, query: Query, rest: unknown[]): unknown {
    if (isSubmittable(query)) {
      if (this.#committing) {
        const send = () => this.#query(owner, query, rest);
        return withConventions([query], () => this.#committing!.then(send));
      }
      const control = controlOf(textOf(query));
      this.#admit(owner, control && "unsupported");
      this.hasRead = true;
      this.#hasAutocommitted ||= this.#autocommits(owner);
      return this.#sendStatement(owner, query, rest);
    }
    return withConventions([query, ...rest], (config, values) =>
      this.#execute(owner, config, values).catch((error) => {
        // A lock of the session outlasts the rollback, and would block the next request that needs it.
        if (!this.#ended && mentionsUnlock(textOf(config))) unlockAfterTransaction(this.db);
        throw error;
      }),
    );
  }

  async #execute(owner: object, query: Query, values: unknown): Promise<unknown> {
    while (this.#committing) await this.#committing;

    const control = controlOf(textOf(query));
    // The cleanup of a query builder must not replace the error that explains the failure.
    const followsFailure = this.#failed.delete(owner) || this.#misuse;
    if (control === "rollback" && followsFailure) return tagged("ROLLBACK");
    // Without the guard, these do nothing outside a transaction.
    const isEnding = control === "commit" || control === "rollback";
    if (isEnding && this.#isOrdinary && !this.#open.has(owner)) return tagged(control.toUpperCase());

    this.#admit(owner, control);
    if (control === "begin") return this.#begin(owner);
    if (control === "commit") return this.#commit(owner);
    if (control === "rollback") return this.#rollBack(owner);

    return this.#runStatement(owner, query, values);
  }

  async #runStatement(owner: object, query: Query, values: unknown): Promise<unknown> {
    const sql = textOf(query);
    const isTogether = isPlainStatement(sql) && canSurround(this.db, query, values);
    const isChecked = isTogether && this.#autocommits(owner) && isPlainWrite(sql);
    const result = await (isTogether
      ? this.#sendTogether(owner, query, values, isChecked)
      : this.#sendStatement(owner, query, [values]));

    const results = (Array.isArray(result) ? result : [result]) as QueryResult[];
    this.hasRead ||= results.some(({ fields, command }) => fields.length > 0 || COMPARING.includes(command));
    const isWrite = results.some(({ command }) => WRITING.includes(command));
    this.#hasAutocommitted ||= this.#autocommits(owner);
    // A read never raises the rejection, because it may have taken a lock that the handler must release.
    if (!this.#autocommits(owner) || !(isWrite || hasNestedWrite(sql))) return result;

    this.#autocommit.noteCommit();
    this.checkRejection();
    // After the end, the connection may already serve another request.
    if (!isChecked && !this.#ended) await this.#autocommit.checkStatement();
    return result;
  }

  #autocommits(owner: object): boolean {
    return this.#expectsAutocommit && !this.#open.has(owner);
  }

  #sendStatement(owner: object, query: Query, rest: unknown[]): unknown {
    const undo = this.#autocommit.precede(textOf(query), this.#autocommits(owner));
    return watchingErrors([query, ...rest], (config, ...more) => this.send(config as Query, more), undo);
  }

  /** Sends a statement in one round trip with those that the guard needs before and after it. */
  #sendTogether(owner: object, query: Query, values: unknown, isChecked: boolean): Promise<unknown> {
    return this.#autocommit.surround(textOf(query), this.#autocommits(owner), isChecked, (surrounded) =>
      surrounded
        ? (this.#watch([query], () => surrounded.send(this.db, query, values)) as Promise<unknown>)
        : this.send(query, [values]),
    );
  }

  #sendControl(sql: string): Promise<unknown> {
    this.#autocommit.precede(sql);
    return this.send(sql);
  }

  #admit(owner: object, control: Control | undefined): void {
    if (this.#ended) throw new Error(HAS_ENDED);
    if (this.#misuse) throw this.#misuse;
    if (control === "unsupported") throw this.fail(UNSUPPORTED);
    const isOpen = this.#open.has(owner);
    if ((control === "commit" || control === "rollback") && !isOpen) throw this.fail(ENDS_TRANSACTION);
    if (control === "begin" && isOpen) {
      throw this.fail("this client already has a transaction; await it, or use a savepoint or `guard.db`");
    }
    if (this.#open.size > 0 && !isOpen) this.#isShared = true;
    if (control === "undo" && this.#open.size > 0 && this.#isShared) throw this.fail(OVERLAPS);
    this.#queries++;
    this.#group?.noteStatement();
  }

  async #begin(owner: object): Promise<QueryResult> {
    this.#open.add(owner);
    if (this.#open.size > 1) return tagged("BEGIN");
    this.#isShared = false;
    await this.#sendControl(`${SAVEPOINT}; ${SAVE_ROLE}`).catch((error: Error) => {
      throw (this.#misuse ??= error);
    });
    return tagged("BEGIN");
  }

  async #commit(owner: object): Promise<QueryResult> {
    // The handler has caught the guard's error, and must not take its later changes for durable.
    if (this.#rejection) return this.#failCommit(owner, this.#rejection);
    if (this.commits === "forbidden") throw this.fail(FORBIDDEN);

    this.#open.delete(owner);
    return this.commits === "savepoint" ? this.#release(owner) : this.#commitTogether(owner, this.commits);
  }

  #commitTogether(owner: object, committer: Committer): Promise<QueryResult> {
    if (this.#open.size > 0) return (this.#group ??= new CommitGroup(() => this.fail(COMMIT_WAITS))).result;

    const result = this.#commitDurably(owner, committer);
    const end = () => void (this.#committing = undefined);
    this.#committing = result.then(end, end);
    this.#endGroup(() => result);
    return result;
  }

  #endGroup(result: () => Promise<QueryResult>): void {
    const group = this.#group;
    this.#group = undefined;
    group?.end(result());
  }

  async #commitDurably(owner: object, committer: Committer): Promise<QueryResult> {
    let commit;
    try {
      this.#autocommit.precede("COMMIT");
      commit = await withTag(undefined, () => committer.prepare());
    } catch (error) {
      const rejection = asRejection(error, this.attempt);
      this.#rejection ??= rejection;
      // Any other error is the application's own, such as that of a deferred constraint.
      if (!rejection && (!isServerError(error) || isSetupError(error))) throw this.fail(error as Error);
      // PostgreSQL takes the commit of a failed transaction for a rollback.
      if (isFailedTransaction(error) && this.#isOrdinary) return this.#rollBack(owner);
      return this.#failCommit(owner, error);
    }

    this.isDurable = commit !== undefined;
    try {
      if (commit) await withTag(undefined, commit);
      else await this.send(`RELEASE ${SAVEPOINT}; ${RESTORE_ROLE}`);
    } catch (error) {
      // The connection may have no transaction now, and a further statement would commit unchecked.
      throw this.fail(error as Error);
    }
    this.#hasAutocommitted = false;
    return tagged("COMMIT");
  }

  async #release(owner: object): Promise<QueryResult> {
    const check = asRole(this.role(), CHECK_CHANGES).join("; ");
    if (this.#open.size > 0) {
      await this.#sendControl(check);
      return tagged("COMMIT");
    }

    const queries = this.#queries;
    try {
      await this.#sendControl(`${check}; RELEASE ${SAVEPOINT}; ${RESTORE_ROLE}`);
    } catch (error) {
      if (this.#rejection) return this.#failCommit(owner, error);
      // A statement of the transaction failed. Its owner can still roll back, unless others have followed.
      if (queries !== this.#queries) {
        this.#misuse ??= error as Error;
        throw error;
      }
      // PostgreSQL takes the commit of a failed transaction for a rollback.
      if (isFailedTransaction(error) && this.#isOrdinary && !this.#ended) return this.#rollBack(owner);
      this.#open.add(owner);
      throw error;
    }
    this.#autocommit.noteCommit();
    return tagged("COMMIT");
  }

  /** A failed commit ends its transaction and leaves the connection usable, so the handler can release its locks. */
  async #failCommit(owner: object, error: unknown): Promise<never> {
    if (!this.#ended) await this.#rollBack(owner);
    this.#failed.add(owner);
    throw error;
  }

  async #rollBack(owner: object): Promise<QueryResult> {
    this.#open.delete(owner);
    if (this.#isShared) this.fail(OVERLAPS);
    else await this.send(`ROLLBACK TO ${SAVEPOINT}; RELEASE ${SAVEPOINT}`);
    return tagged("ROLLBACK");
  }

  /** Sends a query without checks. As in `pg`, the result for a cursor is the cursor itself. */
  send(query: Query, rest: unknown[] = []): Promise<unknown> {
    const send: Method = (...call) => (this.db.query as Method).apply(this.db, call);
    return this.#watch([query, ...rest], send) as Promise<unknown>;
  }

  /** Only the statements of other connections need a tag. */
  #watch(parameters: [Query, ...unknown[]], send: Method): unknown {
    if (isSubmittable(parameters[0])) keepContext(parameters[0]);
    return watchingErrors(parameters, (...call) => withTag(undefined, () => send(...call)), this.#noteError);
  }

  /** Fails the write, and returns the error. */
  fail(error: string | Error): Error {
    const misuse = (this.#misuse ??= typeof error === "string" ? new Error(error) : error);
    this.#endGroup(() => Promise.reject(misuse));
    return misuse;
  }
}

function isFailedTransaction(error: unknown): boolean {
  return (error as { code?: string }).code === FAILED_TRANSACTION;
}

function tagged(command: string): QueryResult {
  return { command, rowCount: null, oid: 0, rows: [], fields: [] };
}
