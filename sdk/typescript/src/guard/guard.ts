/** The guard of one tenant in one PostgreSQL database. */
import type { Pool } from "pg";
import { Client } from "../client.js";
import { isResourceId } from "../names.js";
import type { Attempt } from "./attempt.js";
import { Background, type Report } from "./background.js";
import { type Transaction, asRejection, evaluate, inTransaction, provesRollback } from "./database.js";
import { Execution, type Handler, type Outcome, type Settings } from "./execution.js";
import { learn } from "./fences.js";
import { type KeySet, Keys } from "./keys.js";
import { checkSchema } from "./migrate.js";
import { type GuardOptions, resolveSettings } from "./options.js";
import { queueReceipt, rejected } from "./receipts.js";
import { observe } from "./records.js";
import { Rejection } from "./rejection.js";
import type { GuardResponse } from "./response.js";
import { Verifier } from "./verifier.js";

const KEY_FETCH_TIMEOUT_MS = 5000;

/** Rejects stale, out-of-scope and unapproved writes, and replays retries. */
export class Guard {
  readonly cluster: string;
  readonly tenant: string;
  readonly retentionMs: number;
  /** @internal */
  readonly verifier: Verifier;
  readonly #pool: Pool;
  readonly #settings: Settings;
  readonly #report: Report;
  #background: Background | undefined;
  #ownClient: Client | undefined;

  private constructor(options: GuardOptions, settings: Settings, jwks: KeySet, client: Client | undefined) {
    const { pool, tenant = "default", onError = console.error } = options;
    this.#pool = pool;
    this.#settings = settings;
    this.#report = (message, cause) => onError(new Error(`ringfence: ${message}`, { cause }));
    const keys = new Keys(
      jwks,
      async () => client?.jwks({ timeoutMs: KEY_FETCH_TIMEOUT_MS }) ?? jwks,
      (error) => this.#report("failed to fetch the cluster's keys", error),
    );
    this.verifier = new Verifier(keys, tenant);
    this.cluster = keys.cluster;
    this.tenant = tenant;
    this.retentionMs = settings.retentionMs;
    this.#background = client && new Background(pool, client, keys, this, this.#report);
    this.#ownClient = options.client ? undefined : client;
  }

  /** Fetches the cluster's keys and, given a token, starts to follow revocations and to send receipts. */
  static async connect(options: GuardOptions): Promise<Guard> {
    await checkSchema(options.pool);
    const client = options.client ?? (options.jwks ? undefined : new Client({ role: "target" }));
    let guard: Guard | undefined;
    try {
      const settings = resolveSettings(options, client?.hasToken ?? false);
      guard = new Guard(options, settings, options.jwks ?? (await client!.jwks()), client);
      if (settings.follow) await guard.#background?.followFences();
      if (settings.receiptKey) guard.#background?.sendReceipts();
      guard.#background?.refreshKeys(settings.keyRefreshMs);
      return guard;
    } catch (error) {
      if (guard) await guard.close();
      else if (!options.client) await client?.close();
      throw error;
    }
  }

  /** When the last message of the fences stream was stored. A healthy stream sends one every 15 s. */
  get lastEventAt(): Date | undefined {
    return this.#background?.lastEventAt;
  }

  /** Raises the high-water marks of a grant that came with a read, so that older holders are rejected. */
  async observe(grant: string): Promise<void> {
    const claims = await this.verifier.grant(grant);
    await inTransaction(this.#pool, (db) => observe(db, claims));
  }

  /** Rejects all grants for `scopes` that are older than `grant`. Call it after a database restore. */
  async reseed(grant: string, scopes: string[]): Promise<void> {
    if (scopes.length === 0 || !scopes.every((scope) => isResourceId(scope.replace(/\/\*\*$/, "")))) {
      throw new RangeError("`scopes` must list valid scopes that cover the database, such as `release/**`");
    }
    const claims = await this.verifier.grant(grant);
    const event = { lease: claims.lease, fence: claims.fence, scopes: scopes.map((s) => ({ s, m: "x" })) };
    await inTransaction(this.#pool, async (db) => {
      await observe(db, claims);
      await learn(db, this, [event]);
    });
  }

  /** Evicts the responses that are past their retention, and returns their number. The keys stay used. */
  retire(): Promise<number> {
    const values = [this.cluster, this.tenant, { now_unix_ms: this.#settings.clock?.() }, this.retentionMs];
    return evaluate(this.#pool, "ringfence.retire_before($1, $2, ringfence.now_of($3) - $4)", values);
  }

  /** Stops the background tasks. Unsent receipts stay in the outbox. Close the pool afterwards. */
  async close(): Promise<void> {
    await this.#background?.stop();
    await this.#ownClient?.close();
  }

  /**
   * Settles only after the transaction has ended. Throws a `Rejection`, or the handler's own error.
   * @internal
   */
  async execute(
    attempt: Attempt,
    handler: Handler,
    transaction: Transaction = (work) => inTransaction(this.#pool, work),
  ): Promise<GuardResponse> {
    let execution: Execution | undefined;
    let outcome: Outcome | undefined;
    try {
      await transaction(async (db) => {
        // The application's transaction function may retry.
        outcome = undefined;
        execution = new Execution(db, attempt, this.#settings);
        outcome = await execution.run(handler);
      });
      if (!outcome) throw new TypeError("`transaction` must await its argument and propagate its errors");
    } catch (error) {
      const rejection = this.#classify(error, outcome !== undefined);
      if (execution?.raisedMarks) await this.#restoreMarks(attempt, rejection);
      throw rejection;
    }
    if ("error" in outcome) throw outcome.error;
    return outcome.response;
  }

  #classify(error: unknown, committing: boolean): Rejection {
    const uncertain = committing && !provesRollback(error);
    const known = uncertain ? undefined : asRejection(error);
    if (known) return known;
    this.#report("the transaction of a guarded write failed", error);
    return uncertain
      ? new Rejection(
          "outcome_uncertain",
          "the outcome of the commit is unknown; retry with the same idempotency key",
        )
      : new Rejection("internal", "the database transaction failed; check the service's log");
  }

  /** The failed transaction took the grant's marks with it, and they must still fence off older holders. */
  async #restoreMarks(attempt: Attempt, rejection: Rejection): Promise<void> {
    await inTransaction(this.#pool, async (db) => {
      await observe(db, attempt.grant);
      if (rejection.code === "outcome_uncertain") return;
      await queueReceipt(db, this.#settings.receiptKey, attempt, rejected(rejection));
    }).catch((error) => this.#report("failed to store the fence of a failed write", error));
  }
}
