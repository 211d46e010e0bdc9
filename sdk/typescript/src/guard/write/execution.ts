/** One attempt within its transaction: admission, the handler, the stored response and the receipt. */
import type { ClientBase } from "pg";
import type { PendingEvents } from "../cluster/fences.js";
import type { Follower } from "../cluster/follower.js";
import { type Decision, UNKNOWN, postReceipt, rejected } from "../cluster/receipts.js";
import { HandlerMisuse } from "../common/held.js";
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
import { type Arguments, call, resultOf } from "../database/calls.js";
import { asRejection, evaluate, raisedRefusal } from "../database/database.js";
import { type Commits, Session } from "../database/session.js";
import type { OwnTransaction } from "../database/transactions.js";
import {
  claimMembers,
  type Permit,
  type Refusal,
  type StoredResult,
  type Verdict,
  checkProtection,
  isAboutPositions,
  rejectionFor,
  summaryMembers,
} from "../database/verdict.js";
import { enterEitherForm } from "../upgrade/short-form.js";
import type { Attempt } from "./attempt.js";
import { type Failure, HandlerCommits, PreviewEnd, prepareTransaction } from "./commits.js";
import { type HandlerServices, type Usage, runHandler } from "./handler.js";
import { identify, storedFingerprints, withReadHeaders } from "./identity.js";
import type { RecentWrites } from "./recent.js";
import {
  type Ending,
  OperationRecord,
  type RecordSettings,
  type RecordedFailure,
  type Send,
  observation,
} from "./records.js";
import { foldSpelling } from "./spellings.js";
import { Write } from "./write.js";

export type Handler = (write: Write) => Promise<WriteResult>;

/** The committed claim of an external effect. `deadline` is on the clock of `performance.now()`. */
export interface Claimed {
  permit: Permit;
  handle: string;
  deadline: number;
}

/** An error is a value here, because the transaction must still commit the high-water marks. */
export type Outcome = { response: GuardResponse; stored?: true } | { error: unknown } | Claimed;

export interface Settings extends RecordSettings {
  hasReceipts: boolean;
  prepare?: (db: ClientBase, request: unknown) => unknown;
}

interface Services extends HandlerServices {
  recent: RecentWrites;
  pending: PendingEvents;
  follower: Follower | undefined;
  warnOnce(message: string): void;
}

type Completion = Ending & Usage & { response: GuardResponse };

const SAVEPOINT = "SAVEPOINT ringfence_write";
const UNDO: Step = [`ROLLBACK TO ${SAVEPOINT}`];
const OTHER_DRIVER =
  "the handler must take its database from `guard.db`, which supports `pg` and the libraries that run on it, such " +
  "as Prisma, Drizzle and Sequelize, but no other driver, such as postgres.js";

export class Execution {
  /** Whether the handler's changes have been undone, and the transaction has only fences and a receipt. */
  isUndone = false;
  /** The decision of that receipt. */
  decision: Decision | undefined;
  readonly commits: HandlerCommits;
  readonly #record: OperationRecord;
  readonly #session: Session;
  readonly #write: Write;
  /** Whether the handler may also use the client of the application's helper. */
  readonly #hasHelper: boolean;
  #mayLackEvents = false;

  constructor(
    private readonly db: ClientBase,
    private readonly attempt: Attempt,
    private readonly services: Services,
    /** Absent if the application's helper began the transaction. */
    private readonly transaction: OwnTransaction | undefined,
    private readonly committed: Promise<boolean>,
  ) {
    this.#record = new OperationRecord(attempt, services.settings);
    this.#hasHelper = !transaction;
    this.commits = new HandlerCommits(db, attempt, this.#record, services.settings, () =>
      this.#checkCommit(),
    );
    let commits: Commits = this.#hasHelper ? "forbidden" : this.commits;
    // For an external effect, this transaction has only the version check.
    if (attempt.atomic || attempt.effect) commits = "savepoint";
    this.#session = new Session(db, () => this.#record.role, attempt, commits, SAVEPOINT);
    this.#write = new Write(this.#session, attempt);
  }

  /** Commits, leaves the transaction ready to commit, or throws. For an effect, `handler` checks the version. */
  async run(handler: Handler): Promise<Outcome> {
    const { settings } = this.services;
    if (settings.prepare) {
      await this.transaction?.begin();
      await prepareTransaction(this.db, settings, this.attempt);
    }
    if (this.attempt.preview) return this.#preview(handler);
    if (this.#hasHelper && this.attempt.versioned) {
      // A transaction gets its ID with its first row lock, such as that of the helper's `FOR UPDATE`.
      this.#session.mayHaveRead = await evaluate(this.db, "txid_current_if_assigned() IS NOT NULL");
    }
    const verdict = await this.#judge();
    if (verdict.verdict === "done") return this.#replay(verdict);
    if (verdict.verdict !== "permitted")
      return this.#reject(rejectionFor(verdict, this.attempt), "rolled_back");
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
      if (this.transaction?.mayHaveCommitted) throw error;
      if (this.commits.hasCommitted) return this.#failCommitted({ error });
      const hasSkipped = completion?.hasSkippedTransaction && !this.#hasHelper;
      if (hasSkipped && raisedRefusal(error)?.wrote_nothing) return this.#leaveUnknown();
      return error instanceof FinalRejection ? this.#failFinally(error) : this.#reject(error, "freed");
    }
    return this.commits.hasCommitted ? this.#failCommitted({ response: declined }) : this.#decline(declined);
  }

  /** Sends statements of the guard, after the `BEGIN` that the first of them need. */
  readonly #send: Send = (steps) => this.transaction?.send(steps) ?? new Batch(steps).run(this.db);

  /** Sends the write's last statements, with the commit if the guard owns the transaction. */
  readonly #sendLast: Send = async (steps) =>
    steps.length === 0 ? [] : (this.transaction?.commit(steps) ?? new Batch(steps).run(this.db));

  /** Makes statements that follow the handler's run under the guard's role. A helper's client is not watched. */
  #asGuard(send: Send): Send {
    const hasRole = this.#session.hasGuardRole && !this.#hasHelper;
    return hasRole ? send : (steps) => send([this.#record.roleReset(), ...steps]);
  }

  async #succeed(completion: Completion, permit: Permit): Promise<Outcome> {
    await this.#checkEarlyRead(completion.response.headers);
    return this.attempt.effect ? this.#claim(permit) : this.#finish(completion);
  }

  /** A handler that has nothing to write must still finish, so this needs a change that can have been its own. */
  async #mayHaveUsedOtherDriver({ isUnseen }: Completion): Promise<boolean> {
    return (
      isUnseen === true &&
      !this.#hasHelper &&
      resultOf<boolean>(await this.#send([this.#record.question("missed_changes")]))
    );
  }

  /** Blocks the key, because the handler may have made a change that no check has seen, and a retry would repeat it. */
  async #leaveUnknown(): Promise<Outcome> {
    const { resource } = this.attempt;
    const problem = `rows changed while the handler of ${resource} did not use the guard's transaction`;
    this.services.report(`${problem}; ${OTHER_DRIVER}`, undefined);

    await this.#sendLast([UNDO, this.#record.failure("unexplained", UNKNOWN)]);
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
    const outcome = await this.commits.fail(this.#send, failure);
    // The commit itself has failed, and has taken the admission with it.
    if (!outcome) throw "error" in failure ? failure.error : new Error("the handler's commit has failed");
    return outcome;
  }

  /** The handler runs in a savepoint, so that a failed write still records its fence. */
  async #enter(): Promise<Verdict> {
    const enter = () => this.#record.begin(this.#sendAdmission, [SAVEPOINT]);
    const verdict = await enter();
    const isConflict = verdict.verdict === "refused" && verdict.error === "fingerprint_conflict";
    if (!isConflict || this.attempt.otherFingerprints) return verdict;
    this.attempt.otherFingerprints = storedFingerprints(this.attempt);
    return enter();
  }

  /** After a pause, the admission also finds out whether the database is still the one that has the cluster's events. */
  readonly #sendAdmission: Send = async (steps) => {
    const { follower } = this.services;
    if (!follower?.isCheckDue) return this.#send(steps);

    const rows = await this.#send([call("ringfence.describe_database"), ...steps]);
    this.#mayLackEvents ||= !follower.check(resultOf<{ instance: string }>(rows.splice(0, 1)).instance);
    return rows;
  };

  async #judge(): Promise<Verdict> {
    if (this.attempt.lacksKey) {
      const rows = await this.#send([call("ringfence.describe_database", { with_command_key: true })]);
      identify(this.attempt, Buffer.from(resultOf<{ command_key: string }>(rows).command_key, "hex"));
    }
    const { failure } = this.attempt;
    const failed: Refusal | undefined = failure && {
      verdict: "refused",
      error: failure.code,
      rejection: failure,
    };
    // Memory comes first, because an event leaves it only after the database has it.
    const refusal = failed ?? this.services.pending.refusalOf(this.attempt);
    if (refusal) await this.#send([["SAVEPOINT ringfence_pending"]]);
    const verdict = await enterEitherForm(this.attempt, () => this.#enter());
    if ("version" in verdict) this.#write.seenVersion = verdict.version?.toString() ?? null;
    // Any other refusal holds whatever the actions are, and may describe an earlier write with this key.
    if (failed && verdict.verdict === "refused" && verdict.error.startsWith("approval_")) return failed;
    // A freeze replaces the errors that would end the write or send it to an approver.
    const delayed = ["grant_expired", "approval_required", "approval_expired"];
    if (refusal?.frozen && verdict.verdict === "refused" && delayed.includes(verdict.error)) return refusal;
    if (verdict.verdict !== "permitted") return verdict;
    if (refusal && (!refusal.withdrawn || verdict.needs_approval || verdict.summary)) {
      // Freeing the key instead would delete the record of an unknown effect.
      await this.#send([["ROLLBACK TO ringfence_pending"], observation(this.attempt.grant)]);
      return refusal;
    }
    if (this.#mayLackEvents)
      throw rejectionFor({ verdict: "refused", error: "grant_expired", failover: true });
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
    let success: GuardResponse | undefined;
    const completion = await runHandler<Completion>(
      this.services,
      session,
      route,
      this.committed,
      async () => {
        const result = await handler(this.#write);
        const encoded = await encodeResult(result);
        success = encoded.status < 400 ? withPosition(encoded, permit.position) : undefined;
        const response = success && this.#hasFailed(encoded) ? { ...encoded, status: 422 } : (success ?? encoded);
        return { state: "succeeded", response, changed: changedFields(result) };
      },
    );
    // GraphQL also reports errors beside a mutation that has committed.
    if (success && completion.response !== success && this.commits.hasCommitted) {
      session.check();
      completion.response = success;
    }
    if (completion.response.status < 400) this.#checkCompared();
    return completion;
  }

  #hasFailed(response: GuardResponse): boolean {
    const { hasFailed } = this.attempt;
    try {
      const verdict: unknown = hasFailed ? hasFailed(response) : false;
      if (typeof verdict === "boolean") return verdict;
      if (verdict instanceof Promise) verdict.catch(() => undefined);
      throw new TypeError("the function must synchronously return true or false");
    } catch (cause) {
      throw new HandlerMisuse("the endpoint's `failed` could not check the response of a write", { cause });
    }
  }

  async #checkCommit(): Promise<void> {
    this.#checkCompared(" before its commit", "declare the route `atomic`");
    if (!this.attempt.preview) await this.#checkEarlyRead([]);
    this.#write.earlyRead = undefined;
  }

  /** An effect outlasts the resource's lock, and its claim blocks only the exact ID. */
  async #checkSpellings(): Promise<void> {
    const { effect, versioned, resource } = this.attempt;
    if (!effect || !versioned) return;
    const running = resultOf<string[]>(await this.#send([this.#record.question("running_effects")]));
    if (running.map(foldSpelling).includes(foldSpelling(resource))) {
      throw rejectionFor({ verdict: "refused", error: "operation_in_progress" }, this.attempt);
    }
  }

  async #checkEarlyRead(headers: GuardResponse["headers"]): Promise<void> {
    const read = this.#write.earlyRead;
    const newer =
      read &&
      (await this.services.recent.newerVersion(this.#asGuard(this.#send), this.#record, this.attempt, read));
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
    if (!this.attempt.protection) this.#checkFloor(completion.response);
    const response = await this.#record.finish(this.#asGuard(this.#sendLast), completion, {});
    return { response: withOutcome(response, "created"), stored: true };
  }

  async #failFinally(rejection: Rejection): Promise<Outcome> {
    await this.#send([UNDO]);
    return this.#finish({ state: "failed", response: encodeRejection(await this.#describe(rejection)) });
  }

  async #decline(response: GuardResponse): Promise<Outcome> {
    await this.#fail("freed", { stage: "rejected", status: response.status });
    return { response };
  }

  async #claim(permit: Permit): Promise<Claimed> {
    const fromState = permit.begun > 1 ? "unknown" : undefined;
    const receipt = this.#receipt({ stage: "accepted", fromState, state: "running" });
    // The local clock is read first, so that the local deadline is never later than the stored one.
    const now = performance.now();
    const rows = await this.#asGuard(this.#sendLast)([...receipt, this.#record.question("left_ms")]);
    return { permit, handle: this.#record.handle!, deadline: now + resultOf<number>(rows) };
  }

  async #replay({ status, headers: stored, body, state, outcome }: StoredResult): Promise<Outcome> {
    const headers = sentHeaders(stored);
    await this.#sendLast(this.#receipt({ stage: "replayed", state, status, headers }));
    return { response: withOutcome({ status, headers, body: Buffer.from(body, "base64") }, outcome) };
  }

  async #reject(error: unknown, ending: "rolled_back" | "freed"): Promise<Outcome> {
    const rejection = asRejection(error, this.attempt);
    const { changed_fields: changed } = await this.#fail(ending, rejected(rejection), {
      columns: JSON.stringify(rejection?.members.columns ?? undefined),
      seen_version: rejection && this.#seenVersion(rejection),
    });
    return { error: rejection ? this.#withFields(rejection, changed) : error };
  }

  /** Ends a write that was refused, or with `freed`, undoes its handler. */
  async #fail(
    ending: "rolled_back" | "freed",
    decision: Decision,
    more?: Arguments,
  ): Promise<RecordedFailure> {
    const end = this.#record.failure(ending, decision, more);
    const rows = await this.#sendLast(ending === "freed" ? [UNDO, end] : [end]);
    this.isUndone = ending === "freed";
    this.decision = decision;
    return resultOf(rows);
  }

  /** A preview admits propose-only grants, so nothing of it may be committed, not even fences. */
  async #preview(handler: Handler): Promise<Outcome> {
    let refused: Rejection | undefined;
    await this.#send([["SAVEPOINT ringfence_preview"]]);
    try {
      const verdict = await this.#judge();
      if (verdict.verdict === "refused") refused = rejectionFor(verdict, this.attempt);
      if (verdict.verdict === "permitted") {
        checkProtection(verdict, this.attempt);
        const { response } = await this.#call(handler, verdict);
        if (response.status >= 400) return { response };
        // Only the end of a write makes all of its checks. Nothing of its record outlasts the rollback.
        if (verdict.tracked)
          await this.#record.finish(this.#asGuard(this.#send), { state: "succeeded", response });
      }
    } catch (error) {
      refused = asRejection(error, this.attempt);
      const hasFailed = refused ? refused.status >= 500 : !(error instanceof PreviewEnd);
      if (hasFailed) return { error: refused ?? error };
    } finally {
      await this.db.query("ROLLBACK TO ringfence_preview");
      this.isUndone = true;
    }
    const { resource, action } = this.attempt;
    // The seal of a summary is only valid for the admitted command.
    const { command, fingerprint } = refused?.members.summary ? this.attempt : withReadHeaders(this.attempt);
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
    const version = this.#seenVersion(rejection);
    if (!version) return this.#withFields(rejection, null);
    const rows = await this.#send([
      this.#record.failure("rolled_back", undefined, { seen_version: version }),
    ]);
    return this.#withFields(rejection, resultOf<RecordedFailure>(rows).changed_fields);
  }

  /** Returns the highest version that a write has expected, if it is rejected for that. */
  #seenVersion(rejection: Rejection): string | undefined {
    if (rejection.code !== "stale_version" || isAboutPositions(rejection)) return undefined;
    return this.attempt.expected?.versions.toSorted((a, b) => Number(BigInt(a) - BigInt(b))).at(-1);
  }

  #withFields({ code, message, members, headers }: Rejection, changed: string[] | null): Rejection {
    const { resource } = this.attempt;
    const rejection = new Rejection(code, message, {
      resource,
      changed_fields: changed?.length ? changed : undefined,
      ...members,
    });
    return Object.assign(rejection, { headers });
  }

  #receipt(decision: Decision): Step[] {
    return postReceipt(this.attempt.grant, this.#record.receipt(decision));
  }
}
