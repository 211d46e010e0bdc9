/** Calls of the SQL functions for one attempt. All fencing, idempotency and approval rules live in them. */
import type { ClientBase } from "pg";
import type { Subject } from "../cluster/receipts.js";
import type { GrantClaims } from "../cluster/verifier.js";
import { RESOURCE_HEADER, checkRoute, isConfidential, storedHeaders } from "../common/replays.js";
import { type GuardResponse, withChanged, withVersion } from "../common/response.js";
import { Batch, type Step } from "../database/batch.js";
import { evaluate } from "../database/database.js";
import type { Permit, Verdict } from "../database/verdict.js";
import { storedFullForm } from "../upgrade/short-form.js";
import { foldSpelling } from "./spellings.js";

const ENTER = "SELECT ringfence.enter($1, $2, NULL)::text AS verdict, current_setting('role') AS role";
const COMPLETE = "SELECT ringfence.complete($1, $2, $3, $4, $5, $6, $7)";
const FINISH = "ringfence.finish($1, $2, $3, $4, $5, $8, $9, $6, $7)";
const CONCLUDE = "SELECT ringfence.conclude($1, $2, $3, $4, NULL, $5, $6, $7, $8)::text";
const SETTLE = `SELECT CASE WHEN current_setting('ringfence.open_key', true) = $1::jsonb->>'key'
  THEN ringfence.settle($1::jsonb)::text END`;
const RESUME = "SELECT current_setting('role') AS role, ringfence.resume($1, $2)::text";
const PREPARE_COMMIT = "SELECT ringfence.prepare_commit($1, $2)::text";
const CONTINUE = "SELECT ringfence.continue_write($1)::text";
const SAVE_ROLE = "SELECT set_config('ringfence.handler_role', current_setting('role'), true)";
const RESTORE_ROLE = "SELECT set_config('role', current_setting('ringfence.handler_role'), true)";
const IDLE_TIMEOUT = "SELECT set_config('idle_in_transaction_session_timeout', $1, true)";
const RUNNING = `ARRAY(SELECT resource FROM ringfence.operations WHERE cluster = $2 AND tenant = $3
  AND resource <> $4 AND state IN ('running', 'unknown') AND deadline_unix_ms > (SELECT ringfence.now_of($1)))`;
const HAS_MISSED_CHANGES = `NOT EXISTS (SELECT FROM ringfence.written_tables()) AND EXISTS (SELECT FROM ringfence.changes
  WHERE changed_at >= transaction_timestamp() AND run IS NULL AND transaction_id IS DISTINCT FROM txid_current_if_assigned())`;

/** The outcome to store. An `unknown` operation has no response. */
export interface Ending {
  state: "succeeded" | "failed" | "unknown";
  response?: GuardResponse;
  changed?: string[];
  reference?: string;
}

interface Conclusion {
  finished: boolean;
  protected: boolean;
  version: number | null;
  /** The new resource, if the version is that of a row whose ID the handler chose. */
  created?: string;
  written?: object | null;
  /** The response's `Ringfence-Changed`. */
  changed?: string;
}

/** The guard's options for stored responses and expiry. */
export interface RecordSettings {
  /** How long responses are replayed. Default: one day. */
  retentionMs: number;
  /** The largest body that is stored for replay. Default: 64 KiB. */
  maxResponseBytes: number;
  /** How long a grant is accepted after its expiry, or `null` for no limit. Default: 5 s. */
  leewayMs: number | null;
  /** The time for expiry checks, in Unix milliseconds. Default: the database's clock. */
  clock?: () => number;
}

/** Raises the high-water marks of a grant. */
export async function observe(db: ClientBase, grant: GrantClaims): Promise<void> {
  await db.query("SELECT ringfence.observe(ringfence.expand_grant($1))", [JSON.stringify(grant)]);
}

/** Observes a grant only if the database does not have its incarnation. */
export async function observeIncarnation(db: ClientBase, grant: GrantClaims): Promise<void> {
  const known = "EXISTS (SELECT FROM ringfence.lives WHERE cluster = $1 AND incarnation = $2)";
  if (!(await evaluate(db, known, [grant.iss, grant.inc]))) await observe(db, grant);
}

export class OperationRecord {
  /** Whether `enter` has left the insert of the record to `completion`. */
  isDeferred = false;
  /** The role of `enter`. */
  role = "none";
  /** The claims of a receipt that list the changed resources, once those have been checked. */
  written?: object | null;
  #entered: string | undefined;

  constructor(
    private readonly db: ClientBase,
    private readonly attempt: Subject,
    private readonly settings: RecordSettings,
    /** The claim of an external effect. A later claim of the key makes `finish` and `free` return false. */
    private readonly permit?: Permit,
  ) {}

  /** Raises the marks and checks the attempt, then runs `next`. A permitted attempt locks its key and resource. */
  async enter(next: Step): Promise<Verdict> {
    const { resource, routeId } = this.attempt;
    // A second call may have another fingerprint.
    this.#entered = undefined;
    this.#entered = this.#argument();
    const [row] = await new Batch([
      [ENTER, [this.#entered, foldSpelling(resource)]],
      ...this.#idleTimeout(),
      next,
    ]).run(this.db);
    const verdict = JSON.parse(row![0]!) as Verdict;
    this.role = row![1]!;
    this.isDeferred = "record_deferred" in verdict;
    return checkRoute(verdict, routeId);
  }

  /** Guards the transaction in which the handler of a claimed effect changes protected tables. */
  async resume(): Promise<void> {
    this.#entered = this.#argument();
    const resume: Step = [RESUME, [this.#entered, JSON.stringify(this.permit)]];
    const [row] = await new Batch([resume, ...this.#idleTimeout(this.attempt.effect?.deadlineMs)]).run(
      this.db,
    );
    this.role = row![0]!;
  }

  #idleTimeout(timeoutMs = this.attempt.idleTimeoutMs): Step[] {
    return timeoutMs ? [[IDLE_TIMEOUT, [String(timeoutMs)]]] : [];
  }

  /** Checks the write before its handler's commit. Returns the argument of `continueWrite`, if anything was written. */
  async prepareCommit(): Promise<string | undefined> {
    // A handler returns its own new version only at the end. Until then, the replaced one shows the change to others.
    const { versioned, protection, expected } = this.attempt;
    const replaced = versioned && !protection ? (expected?.versions.at(-1) ?? "0") : undefined;
    const rows = await new Batch([this.roleReset(), [PREPARE_COMMIT, [this.#argument(), replaced]]]).run(
      this.db,
    );
    return rows.at(-1)![0] ?? undefined;
  }

  /** Guards the transaction that follows the handler's commit. */
  async continueWrite(state: string): Promise<void> {
    const idleTimeout = this.#idleTimeout(this.attempt.effect?.deadlineMs);
    await new Batch([[SAVE_ROLE], this.roleReset(), [CONTINUE, [state]], [RESTORE_ROLE], ...idleTimeout]).run(
      this.db,
    );
  }

  /** Ends a write whose handler has sent a commit. Without a status, it is unknown. Returns the record's state. */
  async failCommitted(db: ClientBase, status?: number, response?: GuardResponse): Promise<string | null> {
    const [attempt, , headers, body] = this.#columns({
      state: "failed",
      response: status ? response : undefined,
    });
    await new Batch([this.roleReset()]).run(db);
    return evaluate(db, "ringfence.fail_committed($1, $2, $3, $4)", [attempt, status, headers, body]);
  }

  /** Throws unless the grant covers the changes to protected tables, and the version is still the compared one. */
  async checkChanges(): Promise<void> {
    await new Batch([this.roleReset(), ["SELECT ringfence.settle($1)", [this.#argument()]]]).run(this.db);
  }

  /** Does the same for a route that keeps its own version, in a database with protected tables. */
  async settleWritten(response: GuardResponse): Promise<GuardResponse> {
    const rows = await new Batch([this.roleReset(), [SETTLE, [this.#argument()]]]).run(this.db);
    const result = JSON.parse(rows.at(-1)![0] ?? "{}") as Partial<Conclusion>;
    this.written = result.written;
    return withChanged(response, result.changed);
  }

  /** Checks the changes in the same way, stores the record, and returns the response with the final version. */
  async conclude(ending: Ending & { response: GuardResponse }): Promise<GuardResponse> {
    ending = { ...ending, response: withChanged(ending.response) };
    // The database replaces the resource by the one that the handler has created, if any.
    const [attempt, status, headers, body, , , fields] = this.#columns(ending, [
      [RESOURCE_HEADER, this.attempt.resource],
    ]);
    const values = [
      attempt,
      status,
      headers,
      body,
      fields,
      String(this.isDeferred),
      ending.reference,
      this.permit?.begun.toString(),
    ];
    const rows = await new Batch([this.roleReset(), [CONCLUDE, values]]).run(this.db);
    const result = JSON.parse(rows.at(-1)![0]!) as Conclusion;
    if (!result.finished)
      throw new Error("the operation was claimed again or has ended while its handler ran");
    this.written = result.written;
    const response = withChanged(ending.response, result.changed);
    if (!result.protected) return response;
    return withVersion(response, result.version, result.created ?? this.attempt.resource);
  }

  /** Returns to the role of `enter`. A handler may have set one that cannot even name the guard's functions. */
  roleReset(): Step {
    return this.role === "none"
      ? ["SET LOCAL ROLE NONE"]
      : ["SELECT set_config('role', $1, true)", [this.role]];
  }

  /** Returns whether an external effect may still be running on another spelling of the resource. */
  async isSpellingClaimed(): Promise<boolean> {
    const { grant, resource } = this.attempt;
    const running = await evaluate<string[]>(this.db, RUNNING, [
      this.#argument(),
      grant.iss,
      grant.tenant,
      resource,
    ]);
    return running.map(foldSpelling).includes(foldSpelling(resource));
  }

  /** Returns the statement that inserts a deferred record. */
  completion(ending: Ending): Step {
    return [COMPLETE, this.#columns(ending)];
  }

  finish(ending: Ending): Promise<boolean> {
    return evaluate(this.db, FINISH, [...this.#columns(ending), ending.reference, this.permit?.begun]);
  }

  #columns(
    { state, response, changed = [] }: Ending,
    added: GuardResponse["headers"] = [],
  ): NonNullable<Step[1]> {
    const fits = response && response.body.length <= this.settings.maxResponseBytes;
    const stored = fits && !isConfidential(response) ? response : undefined;
    // A request that reuses a business key gets a copy of the record, and may belong to another route.
    const route = this.attempt.businessKey === undefined ? this.attempt.routeId : undefined;
    return [
      this.#argument(),
      stored?.status.toString(),
      JSON.stringify(stored && [...storedHeaders(stored, route, storedFullForm(this.attempt)), ...added]),
      stored?.body,
      state,
      new Map(response?.headers).get("ringfence-version"),
      // Even an empty list puts the record into the index that `RecentWrites` reads.
      JSON.stringify(changed),
    ];
  }

  /** Counts an approval whose write has differed from its summary in these columns. */
  noteFailedApproval(columns: unknown): Promise<boolean> {
    return evaluate(this.db, "ringfence.note_failed_approval($1, $2)", [
      this.#argument(),
      JSON.stringify(columns),
    ]);
  }

  /** Returns whether this transaction has written nothing, while a protected row has changed without a guard. */
  hasMissedChanges(): Promise<boolean> {
    return evaluate(this.db, HAS_MISSED_CHANGES);
  }

  /** Blocks the key of a write that was rolled back, but may have had an effect outside its transaction. */
  recordUnknown(): Promise<boolean> {
    return evaluate(this.db, "ringfence.record_unknown($1)", [this.#argument()]);
  }

  free(): Promise<boolean> {
    if (this.isDeferred) return evaluate(this.db, "ringfence.abandon()");
    return evaluate(this.db, "ringfence.free($1, $2)", [this.#argument(), this.permit?.begun]);
  }

  /** Returns whether this connection sees a record of the key. */
  exists(): Promise<boolean> {
    const { grant, key } = this.attempt;
    return evaluate(
      this.db,
      "EXISTS (SELECT FROM ringfence.operations WHERE (cluster, tenant, principal, key) = ($1, $2, $3, $4))",
      [grant.iss, grant.tenant, grant.principal, key],
    );
  }

  /** Returns the milliseconds until a time on the guard's clock. */
  timeUntil(unixMs: number): Promise<number> {
    return evaluate(this.db, "$2::bigint - ringfence.now_of($1)", [this.#argument(), unixMs]);
  }

  /** Returns the fields that changed after the expected version, if any. */
  async changedFields(): Promise<string[] | undefined> {
    const { grant, resource, expected } = this.attempt;
    const fields = await evaluate<string[]>(
      this.db,
      "ringfence.changed_since($1, $2, $3, (SELECT max(version) FROM unnest($4::bigint[]) AS version))",
      [grant.iss, grant.tenant, resource, expected?.versions ?? []],
    );
    return fields.length > 0 ? fields : undefined;
  }

  #expectedVersions(): string[] | undefined {
    const { expected, protection } = this.attempt;
    // An empty list requires an absent resource, but an `If-Match` with only weak tags must never match.
    const isUnusable = expected?.etag !== undefined && expected.versions.length === 0;
    return protection && isUnusable ? ["0"] : expected?.versions;
  }

  #argument(): string {
    // The record must have the identity that was admitted, even if the handler has modified `write.grant`.
    if (this.#entered) {
      const { clock } = this.settings;
      return clock
        ? JSON.stringify({ ...(JSON.parse(this.#entered) as object), now_unix_ms: clock() })
        : this.#entered;
    }
    const { grant, approval, key, fingerprint, resource, action, preview, alone, summary } = this.attempt;
    return JSON.stringify({
      grant,
      approval,
      key,
      fingerprint,
      other_fingerprints: this.attempt.otherFingerprints,
      resource,
      action,
      further_actions: this.attempt.further?.further_actions,
      covers: this.attempt.further?.covers,
      preview,
      alone,
      summary,
      atomic: this.attempt.atomic || undefined,
      undecided_route: this.attempt.undecidedRoute,
      // The seal of a summary binds it, so that another route with the same command cannot use the approval.
      route: this.attempt.routeId,
      denied: summary ? this.attempt.denied : undefined,
      business_key: this.attempt.businessKey,
      account: this.attempt.account,
      // Other routes compare a version column of their own.
      compare: this.attempt.protection,
      check_tables: this.attempt.protection,
      check_statements: true,
      positions: this.attempt.positions,
      check_positions: this.attempt.checkPositions,
      disregards_independent: this.attempt.disregardsIndependent,
      expected_versions: this.#expectedVersions(),
      leeway_ms: this.settings.leewayMs,
      retention_ms: this.settings.retentionMs,
      deadline_ms: this.attempt.effect?.deadlineMs,
      lookup: this.attempt.effect?.lookup,
      deadline_unix_ms: this.permit?.deadline_unix_ms,
      now_unix_ms: this.settings.clock?.(),
    });
  }
}
