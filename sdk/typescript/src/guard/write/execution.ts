/** One attempt within its transaction: admission, the handler, the stored response and the receipt. */
import type { KeyObject } from "node:crypto";
import type { ClientBase } from "pg";
import type { PendingEvents } from "../cluster/fences.js";
import { type Decision, queueReceipt, receiptStep, rejected } from "../cluster/receipts.js";
import { FinalRejection, Rejection } from "../common/rejection.js";
import { sentHeaders } from "../common/replays.js";
import {
  type GuardResponse,
  type WriteResult,
  changedFields,
  encodeRejection,
  encodeResult,
  withOutcome,
  withPosition,
} from "../common/response.js";
import { Batch, type Step } from "../database/batch.js";
import { type Commit, asRejection, evaluate, raisedRefusal } from "../database/database.js";
import { type Commits, Session } from "../database/session.js";
import {
  claimMembers,
  type Permit,
  type Refusal,
  type StoredResult,
  type Verdict,
  checkProtection,
  checkSummarySupport,
  isAboutPositions,
  rejectionFor,
  summaryMembers,
} from "../database/verdict.js";
import { enterEitherForm } from "../upgrade/short-form.js";
import type { Attempt } from "./attempt.js";
import { type Failure, HandlerCommits, PreviewEnd, prepareTransaction } from "./commits.js";
import { type HandlerServices, type Usage, runHandler } from "./handler.js";
import { identify, storedFingerprints } from "./identity.js";
import type { RecentWrites } from "./recent.js";
import { type Ending, OperationRecord, type RecordSettings, observe } from "./records.js";
import { Write } from "./write.js";

export type Handler = (write: Write) => Promise<WriteResult>;

/** The committed claim of an external effect. `deadline` is on the clock of `performance.now()`. */
export interface Claimed {
  permit: Permit;
  deadline: number;
}

/** An error is a value here, because the transaction must still commit the high-water marks. */
export type Outcome = { response: GuardResponse; stored?: true } | { error: unknown } | Claimed;

export interface Settings extends RecordSettings {
  receiptKey?: KeyObject;
  prepare?: (db: ClientBase, request: unknown) => unknown;
}

interface Services extends HandlerServices {
  recent: RecentWrites;
  pending: PendingEvents;
  warnOnce(message: string): void;
}

type Completion = Ending & Usage & { response: GuardResponse };

const OTHER_DRIVER =
  "the handler must take its database from `guard.db`, which supports `pg` and the libraries that run on it, such " +
  "as Prisma, Drizzle and Sequelize, but no other driver, such as postgres.js";

export class Execution {
  /** Whether the handler's changes have been undone, and the transaction has only marks and a receipt. */
  isUndone = false;
  /** The decision of that receipt. */
  decision: Decision | undefined;
  readonly commits: HandlerCommits;
  readonly #record: OperationRecord;
  readonly #session: Session;
  readonly #write: Write;
  /** Whether the handler may also use the client of the application's helper. */
  readonly #hasHelper: boolean;

  constructor(
    private readonly db: ClientBase,
    private readonly attempt: Attempt,
    private readonly services: Services,
    /** Absent if the application's helper began the transaction. */
    private readonly commit: Commit | undefined,
    private readonly committed: Promise<boolean>,
  ) {
    this.#record = new OperationRecord(db, attempt, services.settings);
    this.#hasHelper = !commit;
    this.commits = new HandlerCommits(db, attempt, this.#record, services.settings, () =>
      this.#checkCommit(),
    );
    let commits: Commits = this.#hasHelper ? "forbidden" : this.commits;
    // For an external effect, this transaction has only the version check.
    if (attempt.atomic || attempt.effect) commits = "savepoint";
    this.#session = new Session(db, () => this.#record.role, attempt, commits);
    this.#write = new Write(this.#session, attempt);
  }

  /** Commits, leaves the transaction ready to commit, or throws. For an effect, `handler` checks the version. */
  async run(handler: Handler): Promise<Outcome> {
    await prepareTransaction(this.db, this.services.settings, this.attempt);
    if (this.attempt.preview) return this.#preview(handler);
    if (this.#hasHelper && this.attempt.versioned) {
      // A transaction gets its ID with its first row lock, such as that of the helper's `FOR UPDATE`.
      this.#session.mayHaveRead = await evaluate(this.db, "txid_current_if_assigned() IS NOT NULL");
    }
    const verdict = await this.#judge();
    if (verdict.verdict === "done") return this.#replay(verdict);
    if (verdict.verdict !== "permitted") return this.#reject(rejectionFor(verdict, this.attempt));
    // The first claim has checked the version, and has blocked the resource since.
    if (verdict.begun > 1) return this.#claim(verdict);

    let declined: GuardResponse;
    let completion: Completion | undefined;
    try {
      checkProtection(verdict, this.attempt);
      await this.#checkSpellings();
      completion = await this.#call(handler, verdict);
      if (await this.#mayHaveUsedOtherDriver(completion)) return await this.#leaveUnknown();
      if (completion.response.status < 400) return await this.#succeed(completion, verdict);
      declined = completion.response;
    } catch (error) {
      if (this.commit?.mayHaveRun) throw error;
      if (this.commits.hasCommitted) return this.#failCommitted({ error });
      const hasSkipped = completion?.hasSkippedTransaction && !this.#hasHelper;
      if (hasSkipped && raisedRefusal(error)?.wrote_nothing) return this.#leaveUnknown();
      await this.db.query("ROLLBACK TO ringfence_write");
      if (error instanceof FinalRejection) {
        return this.#finish({ state: "failed", response: encodeRejection(await this.#describe(error)) });
      }
      await this.#free();
      return this.#reject(error);
    }
    return this.commits.hasCommitted ? this.#failCommitted({ response: declined }) : this.#decline(declined);
  }

  async #succeed(completion: Completion, permit: Permit): Promise<Outcome> {
    if (this.#write.earlyRead || !this.#record.isDeferred) {
      await new Batch([this.#record.roleReset()]).run(this.db);
    }
    await this.#checkEarlyRead(completion.response.headers);
    if (this.attempt.effect) return this.#claim(permit);
    if (permit.tracked && !this.attempt.protection)
      completion.response = await this.#record.settleWritten(completion.response);
    return this.#finish(completion);
  }

  /** A handler that has nothing to write must still finish, so this needs a change that can have been its own. */
  async #mayHaveUsedOtherDriver({ isUnseen }: Completion): Promise<boolean> {
    return isUnseen === true && !this.#hasHelper && (await this.#record.hasMissedChanges());
  }

  /** Blocks the key, because the handler may have made a change that no check has seen, and a retry would repeat it. */
  async #leaveUnknown(): Promise<Outcome> {
    const { resource } = this.attempt;
    const problem = `rows changed while the handler of ${resource} did not use the guard's transaction`;
    this.services.report(`${problem}; ${OTHER_DRIVER}`, undefined);

    await this.db.query("ROLLBACK TO ringfence_write");
    await this.#record.recordUnknown();
    await this.#receipt({ stage: "accepted", state: "unknown", status: 409, error: "outcome_unknown" });
    const detail =
      `${problem}, so it may have used another driver; check the resource before you write again, and ask the ` +
      "service's owner to check the log";
    return {
      error: new Rejection("outcome_unknown", detail, { resource, state: "unknown", applied: "unknown" }),
    };
  }

  async #failCommitted(failure: Failure): Promise<Outcome> {
    await this.db.query("ROLLBACK; BEGIN ISOLATION LEVEL READ COMMITTED");
    await prepareTransaction(this.db, this.services.settings, this.attempt);
    const outcome = await this.commits.fail(this.db, failure);
    // The commit itself has failed, and has taken the admission with it.
    if (!outcome) throw "error" in failure ? failure.error : new Error("the handler's commit has failed");
    return outcome;
  }

  /** The handler runs in a savepoint, so that a failed write still records its fence. */
  async #enter(): Promise<Verdict> {
    const enter = () => this.#record.enter(["SAVEPOINT ringfence_write"]);
    const verdict = await enter();
    const isConflict = verdict.verdict === "refused" && verdict.error === "fingerprint_conflict";
    if (!isConflict || this.attempt.otherFingerprints) return verdict;
    this.attempt.otherFingerprints = storedFingerprints(this.attempt);
    return enter();
  }

  async #judge(): Promise<Verdict> {
    if (this.attempt.lacksKey)
      identify(this.attempt, Buffer.from(await evaluate<string>(this.db, "ringfence.command_key()"), "hex"));
    const { failure } = this.attempt;
    const failed: Refusal | undefined = failure && {
      verdict: "refused",
      error: failure.code,
      rejection: failure,
    };
    // Memory comes first, because an event leaves it only after the database has it.
    const refusal = failed ?? this.services.pending.refusalOf(this.attempt);
    if (refusal) await this.db.query("SAVEPOINT ringfence_pending");
    const verdict = await enterEitherForm(this.attempt, () => this.#enter());
    checkSummarySupport(verdict, this.attempt);
    if ("version" in verdict) this.#write.seenVersion = verdict.version?.toString() ?? null;
    // Any other refusal holds whatever the actions are, and may describe an earlier write with this key.
    if (failed && verdict.verdict === "refused" && verdict.error.startsWith("approval_")) return failed;
    // A freeze replaces the errors that would end the write or send it to an approver.
    const delayed = ["grant_expired", "approval_required", "approval_expired"];
    if (refusal?.frozen && verdict.verdict === "refused" && delayed.includes(verdict.error)) return refusal;
    if (verdict.verdict !== "permitted") return verdict;
    if (refusal && (!refusal.withdrawn || verdict.needs_approval || verdict.summary)) {
      // Freeing the key instead would delete the record of an unknown effect.
      await this.db.query("ROLLBACK TO ringfence_pending");
      await observe(this.db, this.attempt.grant);
      return refusal;
    }
    this.#write.versionFloor = verdict.version_floor ?? 0;
    this.services.recent.noteFloor(this.#write.versionFloor);
    return verdict;
  }

  async #call(handler: Handler, permit: Permit): Promise<Completion> {
    const session = this.#session;
    // A read that the guard cannot see still takes a turn of the event loop, unlike a value from middleware.
    if (this.#hasHelper || this.attempt.alone) setImmediate(() => (session.mayHaveRead = true));
    if (this.#hasHelper) session.protectClient();

    // For an external effect, this is only the version check. The route's handler runs after the claim.
    const route: Partial<Attempt> = this.attempt.effect ? {} : this.attempt;
    const completion = await runHandler<Completion>(
      this.services,
      session,
      route,
      this.committed,
      async () => {
        const result = await handler(this.#write);
        const response = withPosition(await encodeResult(result), permit.position);
        return { state: "succeeded", response, changed: changedFields(result) };
      },
    );
    if (completion.response.status < 400) this.#checkCompared();
    return completion;
  }

  async #checkCommit(): Promise<void> {
    this.#checkCompared(" before its commit", "declare the route `atomic`");
    if (!this.attempt.preview) await this.#checkEarlyRead([]);
    this.#write.earlyRead = undefined;
  }

  /** An effect outlasts the resource's lock, and its claim blocks only the exact ID. */
  async #checkSpellings(): Promise<void> {
    if (this.attempt.effect && this.attempt.versioned && (await this.#record.isSpellingClaimed())) {
      throw rejectionFor({ verdict: "refused", error: "operation_in_progress" }, this.attempt);
    }
  }

  async #checkEarlyRead(headers: GuardResponse["headers"]): Promise<void> {
    const read = this.#write.earlyRead;
    const newer = read && (await this.services.recent.newerVersion(this.db, this.attempt, read));
    if (!newer) return;
    // A creation that continues after the version of a deleted row has seen that row.
    if (read.version === null && BigInt(new Map(headers).get("ringfence-version") ?? 0) > BigInt(newer))
      return;
    throw this.#write.mismatch(newer);
  }

  #checkFloor({ headers }: GuardResponse): void {
    const { versionFloor, versions } = this.#write;
    const version = versionFloor > 0 && new Map(headers).get("ringfence-version");
    if (!version || Number(version) > versionFloor || versions.includes(version)) return;
    this.services.warnOnce(
      "a write issued a version that a restore may have lost, so an outdated read can match it; count with " +
        `\`write.nextVersion\` or \`ringfence.next_version\`, or add ${versionFloor} to every stored version`,
    );
  }

  #checkCompared(when = "", otherwise = "set `versioned: false` on the route"): void {
    if (!this.attempt.versioned || this.attempt.protection || this.#write.versionChecked) return;
    throw new Error(
      `the handler did not check the version${when}; call \`write.fencedUpdate\` or \`write.checkVersion\`, or ${otherwise}`,
    );
  }

  async #finish(completion: Completion): Promise<Outcome> {
    const { state, response, changed } = completion;
    if (this.attempt.protection && state === "succeeded") return this.#conclude(completion);
    const decision: Decision = {
      stage: "completed",
      state,
      changed,
      written: this.#record.written,
      ...response,
    };
    this.#checkFloor(response);
    if (this.#record.isDeferred) await this.#complete(completion, decision);
    else if (await this.#record.finish(completion)) await this.#receipt(decision);
    else throw new Error("the handler ended the transaction; remove its COMMIT or ROLLBACK");
    return { response: withOutcome(response, "created"), stored: true };
  }

  async #conclude(completion: Completion): Promise<Outcome> {
    const response = await this.#record.conclude(completion);
    const { receiptKey } = this.services.settings;
    if (receiptKey) {
      const { changed } = completion;
      const { written } = this.#record;
      const decision: Decision = { stage: "completed", state: "succeeded", changed, written, ...response };
      await this.#sendLast([receiptStep(receiptKey, this.attempt, decision)]);
    }
    return { response: withOutcome(response, "created"), stored: true };
  }

  #complete(completion: Completion, decision: Decision): Promise<unknown> {
    const { receiptKey } = this.services.settings;
    const steps = [this.#record.roleReset(), this.#record.completion(completion)];
    if (receiptKey) steps.push(receiptStep(receiptKey, this.attempt, decision));
    return this.#sendLast(steps);
  }

  /** Sends the write's last statements, with the commit if the guard owns the transaction. */
  #sendLast(steps: Step[]): Promise<unknown> {
    return this.commit ? this.commit.after(this.db, steps) : new Batch(steps).run(this.db);
  }

  async #decline(response: GuardResponse): Promise<Outcome> {
    await this.db.query("ROLLBACK TO ringfence_write");
    await this.#free();
    await this.#receipt({ stage: "rejected", status: response.status });
    return { response };
  }

  async #free(): Promise<void> {
    await this.#record.free();
    this.isUndone = true;
  }

  async #claim(permit: Permit): Promise<Claimed> {
    const fromState = permit.begun > 1 ? "unknown" : undefined;
    await this.#receipt({ stage: "accepted", fromState, state: "running" });
    // The local clock is read first, so that the local deadline is never later than the stored one.
    return { permit, deadline: performance.now() + (await this.#record.timeUntil(permit.deadline_unix_ms!)) };
  }

  async #replay({ status, headers: stored, body, state, outcome }: StoredResult): Promise<Outcome> {
    const headers = sentHeaders(stored);
    await this.#receipt({ stage: "replayed", state, status, headers });
    return { response: withOutcome({ status, headers, body: Buffer.from(body, "base64") }, outcome) };
  }

  async #reject(error: unknown): Promise<Outcome> {
    const rejection = asRejection(error, this.attempt);
    if (rejection?.members.columns) await this.#record.noteFailedApproval(rejection.members.columns);
    await this.#receipt(rejected(rejection));
    return { error: rejection ? await this.#describe(rejection) : error };
  }

  /** A preview admits propose-only grants, so nothing of it may be committed, not even marks. */
  async #preview(handler: Handler): Promise<Outcome> {
    let refused: Rejection | undefined;
    await this.db.query("SAVEPOINT ringfence_preview");
    try {
      const verdict = await this.#judge();
      if (verdict.verdict === "refused") refused = rejectionFor(verdict, this.attempt);
      if (verdict.verdict === "permitted") {
        checkProtection(verdict, this.attempt);
        const { response } = await this.#call(handler, verdict);
        if (response.status >= 400) return { response };
        if (verdict.tracked) await this.#record.checkChanges();
      }
    } catch (error) {
      refused = asRejection(error, this.attempt);
      const hasFailed = refused ? refused.status >= 500 : !(error instanceof PreviewEnd);
      if (hasFailed) return { error: refused ?? error };
    } finally {
      await this.db.query("ROLLBACK TO ringfence_preview");
      this.isUndone = true;
    }
    const { command, fingerprint, resource, action } = this.attempt;
    const body = {
      command,
      fingerprint,
      resource,
      action,
      ...claimMembers(this.attempt),
      ...summaryMembers(refused?.members ?? {}),
      version: this.#write.seenVersion,
      refused: refused ? await this.#describe(refused) : null,
    };
    const response = await encodeResult({ body, headers: { "cache-control": "no-store" } });
    return { response: withOutcome(response, "previewed") };
  }

  async #describe(rejection: Rejection): Promise<Rejection> {
    const { code, message, members } = rejection;
    const isAboutVersion = code === "stale_version" && !isAboutPositions(rejection);
    const changed = isAboutVersion ? await this.#record.changedFields() : undefined;
    return new Rejection(code, message, {
      resource: this.attempt.resource,
      changed_fields: changed,
      ...members,
    });
  }

  #receipt(decision: Decision): Promise<void> {
    this.decision = decision;
    return queueReceipt(this.db, this.services.settings.receiptKey, this.attempt, decision);
  }
}
