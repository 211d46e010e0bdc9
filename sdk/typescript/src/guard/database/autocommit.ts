/** Makes up for the commits that a handler's statements and transactions would have without the guard. */
import { debugGuard } from "../common/diagnostics.js";
import { usesSavepoints } from "./statements.js";

const SAVEPOINT = "SAVEPOINT ringfence_statement";
/** Keeps the session's advisory locks until the real commit. */
const RETAIN_LOCKS = "SELECT ringfence.retain_advisory_locks()";
/** The handler may remove a file after its commit, so it must stop there if the guard is going to reject its changes. */
export const CHECK_CHANGES = "SELECT ringfence.check_so_far()";
const UNLOCK = /advisory_unlock/i;

/** Rolls back to the savepoint of a statement that has failed. */
type Undo = () => Promise<unknown>;

export class Autocommit {
  #hasSavepoint = false;
  /** Whether the handler takes changes for committed, so that it may release the locks that cover them. */
  #hasCommitted = false;
  #statements = 0;

  constructor(
    private readonly send: (sql: string) => Promise<unknown>,
    /** Returns the role that can call the guard's functions. */
    private readonly role: () => string,
  ) {}

  noteCommit(): void {
    this.#hasCommitted = true;
  }

  /** Checks the changes after a statement that would have committed. A failure leaves the connection usable. */
  async checkStatement(): Promise<void> {
    const position = this.#statements;
    try {
      await this.send(asRole(this.role(), CHECK_CHANGES));
    } catch (error) {
      if (this.#hasSavepoint && position === this.#statements)
        await this.send(`ROLLBACK TO ${SAVEPOINT}`).catch(ignore);
      throw error;
    }
  }

  /**
   * Sends what must precede a statement, in one round trip. The statement must follow without a wait, to keep its
   * order. If that round trip fails, it aborts the transaction, and so the statement fails too.
   *
   * @param failsAlone - Whether the statement's failure must leave the transaction usable.
   */
  precede(sql: string, failsAlone = false): Undo | undefined {
    const steps = this.#hasSavepoint ? [`RELEASE ${SAVEPOINT}`] : [];
    // This is outside the savepoints, because a rollback to one releases the locks that were taken after it.
    if (this.#hasCommitted || mentionsUnlock(sql)) steps.push(asRole(this.role(), RETAIN_LOCKS));
    this.#hasCommitted = false;
    // Releasing our savepoint would also release one that the statement sets.
    this.#hasSavepoint = failsAlone && !usesSavepoints(sql);
    if (this.#hasSavepoint) steps.push(SAVEPOINT);

    const position = ++this.#statements;
    let isReady = false;
    if (steps.length > 0) this.send(steps.join("; ")).then(() => (isReady = true), ignore);
    if (!this.#hasSavepoint) return undefined;

    return async () => {
      // If another statement has followed, it is unclear what a rollback would undo. The write then fails.
      if (!isReady || position !== this.#statements) return;
      debugGuard("undoing only the statement that has failed, as in autocommit");
      await this.send(`ROLLBACK TO ${SAVEPOINT}`).catch(ignore);
    };
  }
}

/** Returns whether a query may release an advisory lock of the session. */
export function mentionsUnlock(sql: string): boolean {
  return UNLOCK.test(sql);
}

/** Returns a script that runs a statement under the guard's role. The handler's may have no access to the schema. */
export function asRole(role: string, sql: string): string {
  return `SELECT set_config('ringfence.handler_role', current_setting('role'), true);
    SET LOCAL ROLE "${role.replaceAll('"', '""')}";
    ${sql};
    SELECT set_config('role', current_setting('ringfence.handler_role'), true)`;
}

function ignore(): void {}
