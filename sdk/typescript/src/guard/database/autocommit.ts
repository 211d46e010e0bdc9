/** Makes up for the commits that a handler's statements and transactions would have without the guard. */
import { debugGuard } from "../common/diagnostics.js";
import { RESTORE_ROLE, asRole, switchRole } from "./roles.js";
import { usesSavepoints } from "./statements.js";
import { Surrounded } from "./surrounded.js";

const SAVEPOINT = "SAVEPOINT ringfence_statement";
/** Keeps the session's advisory locks until the real commit. */
const RETAIN_LOCKS = "SELECT ringfence.checkpoint(checks_changes => false, retains_locks => true)";
/** The handler may remove a file after its commit, so it must stop there if the guard is going to reject its changes. */
export const CHECK_CHANGES = "SELECT ringfence.checkpoint()";
const UNLOCK = /advisory_unlock/i;

/** Rolls back to the savepoint of a statement that has failed. */
type Undo = () => Promise<unknown>;

export class Autocommit {
  /** Whether the connection certainly has the guard's role, because no statement has followed the guard's last. */
  hasGuardRole = true;
  /** Whether a check may have replaced another role, which the handler's next statement must have again. */
  #owesRole = false;
  /** The savepoint before the last statement. */
  #savepoint: string | undefined;
  /** Whether the handler takes changes for committed, so that it may release the locks that cover them. */
  #hasCommitted = false;
  #statements = 0;

  constructor(
    private readonly send: (sql: string) => Promise<unknown>,
    /** Returns the role that can call the guard's functions. */
    private readonly role: () => string,
    /** A savepoint that directly precedes the handler, so that its first statement needs none. */
    private readonly firstSavepoint?: string,
  ) {}

  noteCommit(): void {
    this.#hasCommitted = true;
  }

  /** Checks the changes after a statement that would have committed. A failure leaves the connection usable. */
  async checkStatement(): Promise<void> {
    const position = this.#statements;
    try {
      await this.send(asRole(this.role(), CHECK_CHANGES).join("; "));
    } catch (error) {
      await this.#undo(position);
      throw error;
    }
  }

  /**
   * Sends what must precede a statement, in one round trip. The statement must follow without a wait, to keep its
   * order. If that round trip fails, it aborts the transaction, and so the statement fails too.
   *
   * @param failsAlone - Whether the statement's failure must leave the transaction usable.
   */
  precede(sql: string, failsAlone = false): Undo {
    const steps = this.#stepsBefore(sql, failsAlone);
    const position = this.#statements;
    let isReady = steps.length === 0;
    if (!isReady) this.send(steps.join("; ")).then(() => (isReady = true), ignore);
    return async () => isReady && this.#undo(position);
  }

  /** Does the work of `precede`, and with `isChecked` that of `checkStatement`, in the round trip of the statement. */
  async surround<Result>(
    sql: string,
    failsAlone: boolean,
    isChecked: boolean,
    send: (surrounded?: Surrounded) => Promise<Result>,
  ): Promise<Result> {
    const before = this.#stepsBefore(sql, failsAlone);
    const after = isChecked ? [switchRole(this.role()), CHECK_CHANGES] : [];
    const surrounded = before.length + after.length > 0 ? new Surrounded(before, after) : undefined;
    const position = this.#statements;
    this.hasGuardRole = this.#owesRole = isChecked;

    try {
      const result = await send(surrounded);
      // Few handlers change their role, and the others need no statement to restore it.
      if (position === this.#statements && surrounded?.laterRows[0]?.[0] === this.role())
        this.#owesRole = false;
      return result;
    } catch (error) {
      if (surrounded?.isReady ?? true) await this.#undo(position);
      throw error;
    }
  }

  #stepsBefore(sql: string, failsAlone: boolean): string[] {
    const steps = this.#savepoint === SAVEPOINT ? [`RELEASE ${SAVEPOINT}`] : [];
    // This is outside the savepoints, because a rollback to one releases the locks that were taken after it.
    if (this.#hasCommitted || mentionsUnlock(sql)) {
      steps.push(...(this.hasGuardRole ? [RETAIN_LOCKS] : asRole(this.role(), RETAIN_LOCKS)));
    }
    if (this.#owesRole) steps.push(RESTORE_ROLE);
    this.#hasCommitted = this.hasGuardRole = this.#owesRole = false;

    const isFirst = this.#statements++ === 0 && steps.length === 0;
    // Releasing our savepoint would also release one that the statement sets.
    if (!failsAlone || usesSavepoints(sql)) this.#savepoint = undefined;
    else if (isFirst && this.firstSavepoint) this.#savepoint = this.firstSavepoint;
    else steps.push((this.#savepoint = SAVEPOINT));
    return steps;
  }

  async #undo(position: number): Promise<void> {
    // If another statement has followed, it is unclear what a rollback would undo. The write then fails.
    if (!this.#savepoint || position !== this.#statements) return;
    debugGuard("undoing only the statement that has failed, as in autocommit");
    this.hasGuardRole = this.#owesRole = false;
    await this.send(`ROLLBACK TO ${this.#savepoint}`).catch(ignore);
  }

  /** After the handler's end, the connection may already serve another request, so no statement is undone. */
  end(): void {
    this.#savepoint = undefined;
  }
}

/** Returns whether a query may release an advisory lock of the session. */
export function mentionsUnlock(sql: string): boolean {
  return UNLOCK.test(sql);
}

function ignore(): void {}
