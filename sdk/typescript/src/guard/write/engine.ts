/** The transaction around an attempt, and the handling of its failure. */
import type { ClientBase, Pool } from "pg";
import { Activity } from "../cluster/activity.js";
import type { Report } from "../cluster/background.js";
import { PendingEvents } from "../cluster/fences.js";
import type { Follower } from "../cluster/follower.js";
import { type Decision, rejected } from "../cluster/receipts.js";
import { Rejection } from "../common/rejection.js";
import type { GuardResponse } from "../common/response.js";
import type { Step } from "../database/batch.js";
import { ask, call } from "../database/calls.js";
import {
  OLD_SCHEMA,
  type Transaction,
  asRejection,
  isOldSchema,
  isOutage,
  provesRollback,
} from "../database/database.js";
import { withTag } from "../database/tags.js";
import { RequestDatabases } from "../database/request-databases.js";
import { DEADLINE_MS, type OwnTransaction, callAlone, inBatches } from "../database/transactions.js";
import type { Attempt } from "./attempt.js";
import type { HandlerCommits } from "./commits.js";
import { type Claimed, Execution, type Handler, type Outcome, type Settings } from "./execution.js";
import { ResourceQueues } from "./queues.js";
import { RecentWrites } from "./recent.js";
import { OperationRecord, observation } from "./records.js";

const DEFAULT_POOL_SIZE = 10;
const UNDONE = "the guard has undone the handler of a route with `summary`; roll the transaction back";

export class Engine {
  readonly databases: RequestDatabases;
  readonly recent = new RecentWrites();
  readonly activity = new Activity();
  readonly pending = new PendingEvents();
  /** Set if the guard follows the fences stream. */
  follower: Follower | undefined;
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
    // A wrapped pool may have no options.
    this.#queues = new ResourceQueues(Math.ceil((pool.options?.max || DEFAULT_POOL_SIZE) / 2));
  }

  warnOnce(message: string): void {
    if (!this.#warnings.has(message)) this.report(message);
    this.#warnings.add(message);
  }

  /** Settles only after the transaction has ended. Throws a `Rejection`, or the handler's own error. */
  execute(attempt: Attempt, handler: Handler, own?: Transaction): Promise<GuardResponse | Claimed> {
    const execute = () => this.#execute(attempt, handler, own).finally(() => this.activity.note());
    // The application's transaction may already hold locks that the writes ahead in a queue would need.
    return own ? execute() : this.#queues.run(attempt.resource, execute);
  }

  async #execute(attempt: Attempt, handler: Handler, own?: Transaction): Promise<GuardResponse | Claimed> {
    let outcome: Outcome | undefined;
    let transaction: OwnTransaction | undefined;
    let undone: Execution | undefined;
    let commits: HandlerCommits | undefined;
    const { promise: committed, resolve: announce } = Promise.withResolvers<boolean>();
    const work = async (db: ClientBase, guards?: OwnTransaction) => {
      transaction = guards;
      // The application's transaction function may retry.
      outcome = undone = undefined;
      const execution = new Execution(db, attempt, this, transaction, committed);
      commits = execution.commits;
      outcome = await withTag(undefined, () => execution.run(handler));
      // The application's transaction function may run hooks after its commit.
      if (isSuccess(outcome)) attempt.endTag?.();

      // After a commit, the application's function would run the callbacks of a handler that has no approval.
      if (own && attempt.summary && execution.isUndone) {
        undone = execution;
        throw new Error(UNDONE);
      }
    };
    try {
      if (this.follower?.recovery) await this.follower.recovery;
      await this.#enterIncarnation(attempt);
      try {
        await (own ? own((db) => work(db)) : inBatches(this.pool, work));
      } catch (error) {
        if (!undone) throw error;
      }
      if (!outcome) throw new TypeError("`transaction` must await its argument and propagate its errors");
      if (own && !attempt.preview) await this.#confirm(attempt, outcome, undone?.decision);
    } catch (error) {
      announce(false);
      const rejection = this.#classify(
        error,
        attempt,
        outcome !== undefined || transaction?.mayHaveCommitted === true,
      );
      outcome = commits?.hasCommitted ? await this.#failCommitted(commits, rejection) : undefined;
      const wasConnected = own !== undefined || transaction?.hasBegun;
      if (!outcome && wasConnected && !attempt.preview) await this.#restoreFences(attempt, rejection);
      if (!outcome) throw rejection;
    }
    announce(isSuccess(outcome));
    if ("error" in outcome) throw outcome.error;
    if ("stored" in outcome) this.recent.noteCommit(attempt.grant.principal, attempt.key);
    return "response" in outcome ? outcome.response : outcome;
  }

  /** If this fails too, the deadline of the write's record leaves its outcome unknown. */
  #failCommitted(commits: HandlerCommits, error: Rejection): Promise<Outcome | undefined> {
    return inBatches(this.pool, (_db, { commit }) => commits.fail(commit, { error }), DEADLINE_MS).catch(
      (cause) => {
        this.report("failed to record the end of a write whose handler has committed", cause);
        return { error: commits.halfApplied(error) };
      },
    );
  }

  /** The first grant of an incarnation locks every scope, so it commits before a handler can hold that lock. */
  async #enterIncarnation({ grant, preview }: Attempt): Promise<void> {
    if (preview || this.#incarnations.has(grant.inc)) return;
    await callAlone(this.pool, observation(grant, true), DEADLINE_MS);
    this.#incarnations.add(grant.inc);
  }

  /**
   * The application's function can resolve without a commit, for example if it ignores a failed one.
   * `lost` is the decision of a receipt that the guard has made it roll back.
   */
  async #confirm(attempt: Attempt, outcome: Outcome, lost?: Decision): Promise<void> {
    if (!("stored" in outcome)) return callAlone(this.pool, this.#afterRollback(attempt, lost));

    const { iss: cluster, tenant, principal } = attempt.grant;
    const named = { cluster, tenant, principal, key: attempt.key, with_adopted: false };
    if ((await ask<unknown[]>(this.pool, call("ringfence.find_operations", named))).length === 0) {
      throw new TypeError("`transaction` resolved, but the write is not committed; resolve after the commit");
    }
  }

  #classify(error: unknown, attempt: Attempt, committing: boolean): Rejection {
    const uncertain = committing && !provesRollback(error);
    const known = uncertain ? undefined : asRejection(error, attempt);
    if (known) return known;
    this.report("the transaction of a guarded write failed", error);
    if (isOldSchema(error)) return new Rejection("internal", OLD_SCHEMA);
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

  /** The failed transaction took the grant's fences with it, and they must still fence off older holders. */
  async #restoreFences(attempt: Attempt, rejection: Rejection): Promise<void> {
    const decision = rejection.code === "outcome_uncertain" ? undefined : rejected(rejection);
    await callAlone(this.pool, this.#afterRollback(attempt, decision), DEADLINE_MS).catch((error) =>
      this.report("failed to store the fence of a failed write", error),
    );
  }

  /** Returns the statement that raises the high-water marks of a grant again, and stores a receipt. */
  #afterRollback(attempt: Attempt, decision: Decision | undefined): Step {
    const claims = JSON.stringify(attempt.grant);
    return new OperationRecord(attempt, this.settings).failure("rolled_back", decision, { claims });
  }
}

function isSuccess(outcome: Outcome): boolean {
  return "stored" in outcome && outcome.response.status < 400;
}
