/** The guard's transaction as a handler sees it: it can nest transactions, but cannot end the guard's. */
import type { ClientBase, PoolClient, QueryResult } from "pg";
import { override } from "../common/held.js";
import type { Rejection } from "../common/rejection.js";
import { Autocommit, CHECK_CHANGES, asRole, mentionsUnlock } from "./autocommit.js";
import {
  asRejection,
  isFailedNowait,
  isSetupError,
  raisedRefusal,
  unlockAfterTransaction,
} from "./database.js";
import { withoutInterception } from "./interception.js";
import { overlay } from "./pool.js";
import { type Query, isSubmittable, textOf, watchingErrors, withConventions } from "./queries.js";
import { type Control, controlOf, endsTransaction, hasNestedWrite } from "./statements.js";

type Method = (...parameters: unknown[]) => unknown;

const COMPARING = ["UPDATE", "DELETE", "MERGE"];
const WRITING = [...COMPARING, "INSERT", "COPY", "TRUNCATE"];
const FAILED_TRANSACTION = "25P02";
const SAVEPOINT = "SAVEPOINT ringfence_nested";
/** `SET LOCAL ROLE` outlives the release of its savepoint. */
const SAVE_ROLE = "SELECT set_config('ringfence.nested_role', current_setting('role'), true)";
const RESTORE_ROLE = `SELECT set_config('role', current_setting('ringfence.nested_role'), true)
  WHERE current_setting('ringfence.nested_role') NOT IN ('', current_setting('role'))`;
export const HAS_ENDED = "the guarded write has ended; await every query in the handler";
const ENDS_TRANSACTION =
  "the handler tried to end the guard's transaction; return to commit the write, or throw to roll it back";
const UNSUPPORTED =
  "a transaction inside a handler is a savepoint; send a plain BEGIN, COMMIT or ROLLBACK as a separate " +
  "query, with no isolation level or access mode";
const COMMITS =
  "the handler commits, but its changes become durable only with the guard's commit; set `commits: true` on " +
  "the route, and declare it as an external effect if the handler then calls another service";
const OVERLAPS =
  "a transaction inside the handler failed while other statements ran beside it, and they cannot be rolled " +
  "back separately; await the transaction before you send them";

export class Session {
  /** Whether a query has completed that can have read or compared a version. */
  hasRead = false;
  /** Whether a statement has completed whose command is a write, even of no rows. */
  hasWritten = false;
  /** Whether the application may have read the version under a lock, in a way that the session cannot see. */
  mayHaveRead = false;
  /** Whether the application has had the chance to give the transaction settings before the handler. */
  isPrepared = false;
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
  readonly #autocommit: Autocommit;
  /** Whether the handler expects a statement outside its own transactions to commit, or to fail, by itself. */
  #expectsAutocommit: boolean;

  constructor(
    readonly db: ClientBase,
    /** Returns the role of the guard's own statements. */
    private readonly role: () => string,
    /** Set if the handler was not written for the guard, and so may rely on its commits. */
    private readonly protection?: { commits?: boolean },
  ) {
    this.#autocommit = new Autocommit((sql) => this.send(sql), role);
    this.#expectsAutocommit = protection !== undefined;
  }

  get hasQueries(): boolean {
    return this.#queries > 0;
  }

  /** Returns a client that has its own nested transaction, as each client of a pool would. */
  client(): PoolClient {
    const owner = {};
    return overlay(this.db as PoolClient, {
      query: (query: Query, ...rest: unknown[]) => this.#query(owner, query, rest),
      release: () => {
        if (this.#open.has(owner) && !this.#ended) this.#rollBack(owner).catch(() => undefined);
      },
      end: () => {
        throw this.fail(ENDS_TRANSACTION);
      },
    });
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
          return watchingErrors([query, ...rest], (send as Method).bind(db), this.#noteError);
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
    const isBinding = this.protection ? !isFailedNowait(error) : raisedRefusal(error) !== undefined;
    if (isBinding) this.#rejection ??= asRejection(error);
    if (this.protection && isSetupError(error)) this.#misuse ??= error;
  };

  checkMisuse(): void {
    if (this.#misuse) throw this.#misuse;
  }

  /** A task that outlives the handler, as in a failed `Promise.all`, must not write after the rollback. */
  end(): void {
    this.#ended = true;
    this.#restoreClient?.();
  }

  /** Has the calling conventions of `pg`: a promise, a callback, or a query object such as a cursor. */
  #query(owner: object, query: Query, rest: unknown[]): unknown {
    if (isSubmittable(query)) {
      const control = controlOf(textOf(query));
      this.#admit(owner, control && "unsupported");
      this.hasRead = true;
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
    const control = controlOf(textOf(query));
    // The cleanup of a query builder must not replace the error that explains the failure.
    if (control === "rollback" && this.#misuse) return tagged("ROLLBACK");
    if (this.protection && (control === "commit" || control === "rollback")) {
      // Without the guard, these do nothing outside a transaction.
      if (!this.#open.has(owner)) return tagged(control.toUpperCase());
      if (control === "commit" && !this.protection.commits) throw this.fail(COMMITS);
    }
    this.#admit(owner, control);
    if (control === "begin") return this.#begin(owner);
    if (control === "commit") return this.#commit(owner);
    if (control === "rollback") return this.#rollBack(owner);

    const result = (await this.#sendStatement(owner, query, [values])) as QueryResult | QueryResult[];
    const results = [result].flat();
    this.hasRead ||= results.some(({ fields, command }) => fields.length > 0 || COMPARING.includes(command));
    const isWrite = results.some(({ command }) => WRITING.includes(command));
    this.hasWritten ||= isWrite;
    // A read never raises the rejection, because it may have taken a lock that the handler must release.
    if (this.#autocommits(owner) && (isWrite || hasNestedWrite(textOf(query)))) await this.#commitStatement();
    return result;
  }

  async #commitStatement(): Promise<void> {
    this.#autocommit.noteCommit();
    this.checkRejection();
    // After the end, the connection may already serve another request.
    if (!this.#ended) await this.#autocommit.checkStatement();
  }

  #autocommits(owner: object): boolean {
    return this.#expectsAutocommit && !this.#open.has(owner);
  }

  #sendStatement(owner: object, query: Query, rest: unknown[]): unknown {
    const undo = this.#autocommit.precede(textOf(query), this.#autocommits(owner));
    // After the end, the connection may already serve another request.
    const onError = () => (this.#ended ? undefined : undo?.());
    return watchingErrors([query, ...rest], (config, ...more) => this.send(config as Query, more), onError);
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
      throw this.fail("this client already has a transaction; await it, or use a savepoint or `guard.pool`");
    }
    if (this.#open.size > 0 && !isOpen) this.#isShared = true;
    if (control === "undo" && this.#open.size > 0 && this.#isShared) throw this.fail(OVERLAPS);
    this.#queries++;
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

    this.#open.delete(owner);
    const check = asRole(this.role(), CHECK_CHANGES);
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
      const hasFailed = (error as { code?: string }).code === FAILED_TRANSACTION;
      if (hasFailed && this.protection && !this.#ended) return this.#rollBack(owner);
      this.#open.add(owner);
      throw error;
    }
    this.#autocommit.noteCommit();
    return tagged("COMMIT");
  }

  /** A failed commit ends its transaction and leaves the connection usable, so the handler can release its locks. */
  async #failCommit(owner: object, error: unknown): Promise<never> {
    if (!this.#ended) await this.#rollBack(owner);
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
    const send: Method = (...call) =>
      withoutInterception(() => (this.db.query as Method).apply(this.db, call));
    return watchingErrors([query, ...rest], send, this.#noteError) as Promise<unknown>;
  }

  /** Fails the write, and returns the error. */
  fail(message: string): Error {
    return (this.#misuse ??= new Error(message));
  }
}

function tagged(command: string): QueryResult {
  return { command, rowCount: null, oid: 0, rows: [], fields: [] };
}
