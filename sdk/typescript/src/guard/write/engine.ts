/** The transaction around an attempt, and the handling of its failure. */
import type { ClientBase, Pool } from "pg";
import type { Report } from "../cluster/background.js";
import { PendingEvents } from "../cluster/fences.js";
import { type Decision, queueReceipt, rejected } from "../cluster/receipts.js";
import { Rejection } from "../common/rejection.js";
import type { GuardResponse } from "../common/response.js";
import {
  type Commit,
  DEADLINE_MS,
  type Transaction,
  asRejection,
  inTransaction,
  isOutage,
  provesRollback,
} from "../database/database.js";
import { withMark } from "../database/marks.js";
import { RequestDatabases } from "../database/request-databases.js";
import type { Attempt } from "./attempt.js";
import type { HandlerCommits } from "./commits.js";
import { type Claimed, Execution, type Handler, type Outcome, type Settings } from "./execution.js";
import { ResourceQueues } from "./queues.js";
import { RecentWrites } from "./recent.js";
import { OperationRecord, observe, observeIncarnation } from "./records.js";

const DEFAULT_POOL_SIZE = 10;
const UNDONE = "the guard has undone the handler of a route with `summary`; roll the transaction back";

export class Engine {
  readonly databases: RequestDatabases;
  readonly recent: RecentWrites;
  readonly pending = new PendingEvents();
  /** Whether any route uses read positions, so that every write must record its writer. */
  usesPositions = false;
  readonly #queues: ResourceQueues;
  readonly #incarnations = new Set<string | undefined>();
  readonly #warnings = new Set<string>();

  constructor(
    readonly pool: Pool,
    readonly settings: Settings,
    readonly report: Report,
  ) {
    this.databases = new RequestDatabases(pool, settings.prepare);
    this.recent = new RecentWrites(settings.clock);
    // A wrapped pool may have no options.
    this.#queues = new ResourceQueues(Math.ceil((pool.options?.max || DEFAULT_POOL_SIZE) / 2));
  }

  warnOnce(message: string): void {
    if (!this.#warnings.has(message)) this.report(message);
    this.#warnings.add(message);
  }

  /** Settles only after the transaction has ended. Throws a `Rejection`, or the handler's own error. */
  execute(attempt: Attempt, handler: Handler, own?: Transaction): Promise<GuardResponse | Claimed> {
    // The application's transaction may already hold locks that the writes ahead in a queue would need.
    if (own) return this.#execute(attempt, handler, own);
    return this.#queues.run(attempt.resource, () => this.#execute(attempt, handler));
  }

  async #execute(attempt: Attempt, handler: Handler, own?: Transaction): Promise<GuardResponse | Claimed> {
    let wasConnected = own !== undefined;
    let outcome: Outcome | undefined;
    let commit: Commit | undefined;
    let undone: Execution | undefined;
    let commits: HandlerCommits | undefined;
    const { promise: committed, resolve: announce } = Promise.withResolvers<boolean>();
    const work = async (db: ClientBase, early?: Commit) => {
      wasConnected = true;
      commit = early;
      // The application's transaction function may retry.
      outcome = undone = undefined;
      const execution = new Execution(db, attempt, this, commit, committed);
      commits = execution.commits;
      outcome = await withMark(undefined, () => execution.run(handler));
      // The application's transaction function may run hooks after its commit.
      if (isSuccess(outcome)) attempt.endMark?.();

      // After a commit, the application's function would run the callbacks of a handler that has no approval.
      if (own && attempt.summary && execution.isUndone) {
        undone = execution;
        throw new Error(UNDONE);
      }
    };
    try {
      await this.#enterIncarnation(attempt);
      try {
        await (own ? own((db) => work(db)) : inTransaction(this.pool, work));
      } catch (error) {
        if (!undone) throw error;
      }
      if (!outcome) throw new TypeError("`transaction` must await its argument and propagate its errors");
      if (own && !attempt.preview) await this.#confirm(attempt, outcome, undone?.decision);
    } catch (error) {
      announce(false);
      const rejection = this.#classify(error, attempt, outcome !== undefined || commit?.mayHaveRun === true);
      outcome = commits?.hasCommitted ? await this.#failCommitted(commits, rejection) : undefined;
      if (!outcome && wasConnected && !attempt.preview) await this.#restoreMarks(attempt, rejection);
      if (!outcome) throw rejection;
    }
    announce(isSuccess(outcome));
    if ("error" in outcome) throw outcome.error;
    if ("stored" in outcome) this.recent.noteCommit(attempt.grant.principal, attempt.key);
    return "response" in outcome ? outcome.response : outcome;
  }

  /** If this fails too, the deadline of the write's record leaves its outcome unknown. */
  #failCommitted(commits: HandlerCommits, error: Rejection): Promise<Outcome | undefined> {
    return inTransaction(this.pool, (db) => commits.fail(db, { error }), DEADLINE_MS).catch((cause) => {
      this.report("failed to record the end of a write whose handler has committed", cause);
      return { error: commits.halfApplied(error) };
    });
  }

  /** The first grant of an incarnation locks every scope, so it commits before a handler can hold that lock. */
  async #enterIncarnation({ grant, preview }: Attempt): Promise<void> {
    if (preview || this.#incarnations.has(grant.inc)) return;
    await inTransaction(this.pool, (db) => observeIncarnation(db, grant), DEADLINE_MS);
    this.#incarnations.add(grant.inc);
  }

  /**
   * The application's function can resolve without a commit, for example if it ignores a failed one.
   * `lost` is the decision of a receipt that the guard has made it roll back.
   */
  #confirm(attempt: Attempt, outcome: Outcome, lost?: Decision): Promise<void> {
    return inTransaction(this.pool, async (db) => {
      if (lost) await queueReceipt(db, this.settings.receiptKey, attempt, lost);
      if (!("stored" in outcome)) return observe(db, attempt.grant);
      if (!(await new OperationRecord(db, attempt, this.settings).exists())) {
        throw new TypeError(
          "`transaction` resolved, but the write is not committed; resolve after the commit",
        );
      }
    });
  }

  #classify(error: unknown, attempt: Attempt, committing: boolean): Rejection {
    const uncertain = committing && !provesRollback(error);
    const known = uncertain ? undefined : asRejection(error, attempt);
    if (known) return known;
    this.report("the transaction of a guarded write failed", error);
    if (!uncertain && isOutage(error)) {
      return new Rejection("busy", "the database is unavailable and nothing was written; retry the request");
    }
    return uncertain
      ? new Rejection(
          "outcome_uncertain",
          "the outcome of the commit is unknown; retry with the same idempotency key",
        )
      : new Rejection("internal", "the database transaction failed; check the service's log");
  }

  /** The failed transaction took the grant's marks with it, and they must still fence off older holders. */
  async #restoreMarks(attempt: Attempt, rejection: Rejection): Promise<void> {
    await inTransaction(
      this.pool,
      async (db) => {
        await observe(db, attempt.grant);
        if (rejection.code === "outcome_uncertain") return;
        await queueReceipt(db, this.settings.receiptKey, attempt, rejected(rejection));
      },
      DEADLINE_MS,
    ).catch((error) => this.report("failed to store the fence of a failed write", error));
  }
}

function isSuccess(outcome: Outcome): boolean {
  return "stored" in outcome && outcome.response.status < 400;
}
