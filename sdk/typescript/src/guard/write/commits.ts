/** A handler's own commits, and the end of a write that fails after one. */
import type { ClientBase } from "pg";
import { type Decision, UNKNOWN } from "../cluster/receipts.js";
import type { RejectionCode } from "../common/codes.js";
import { FinalRejection, Rejection } from "../common/rejection.js";
import { type GuardResponse, encodeRejection, withOutcome } from "../common/response.js";
import { resultOf } from "../database/calls.js";
import { asRejection } from "../database/database.js";
import { type Tag, withTag } from "../database/tags.js";
import type { Committer } from "../database/session.js";
import type { Attempt } from "./attempt.js";
import type { Outcome, Settings } from "./execution.js";
import type { OperationRecord, RecordedFailure, Send } from "./records.js";

const AGENT: Tag = { isSet: () => true };
/** After a commit, only further changes are rejected with these. Another code can be the handler's own. */
const REJECTED_CHANGES: RejectionCode[] = [
  "action_not_permitted",
  "approval_required",
  "out_of_scope",
  "precondition_required",
  "stale_fence",
  "stale_version",
];

/** The response of a handler that has failed, or the error that has ended its write. */
export type Failure = { response: GuardResponse } | { error: unknown };

/** Fails the commit at which a preview ends. */
export class PreviewEnd extends Error {
  constructor() {
    super("this request is a preview, which ends at the handler's commit");
  }
}

/** Runs the option `prepare`. Its transaction has no admitted write yet, so it cannot change a protected row. */
export function prepareTransaction(db: ClientBase, { prepare }: Settings, { request }: Attempt): unknown {
  return prepare && withTag(AGENT, () => prepare(db, request));
}

export class HandlerCommits implements Committer {
  /** Whether a commit has been sent. */
  hasCommitted = false;
  /** The members of a receipt that list what the confirmed commits have changed. */
  #written?: object;

  constructor(
    private readonly db: ClientBase,
    private readonly attempt: Attempt,
    private readonly record: OperationRecord,
    private readonly settings: Settings,
    /** The checks that the database cannot make. */
    private readonly check?: () => Promise<void>,
  ) {}

  async prepare(): Promise<(() => Promise<void>) | undefined> {
    const state = await this.record.prepareCommit(this.db);
    if (state === undefined) return undefined;
    if (this.attempt.unapprovedRead) throw this.attempt.unapprovedRead;
    await this.check?.();
    if (this.attempt.preview) throw new PreviewEnd();

    return async () => {
      this.hasCommitted = true;
      // With `CHAIN`, a pooler leaves the connection to this write.
      await this.db.query("COMMIT AND CHAIN");
      this.#written = (JSON.parse(state) as { result?: { written?: object } }).result?.written;
      await prepareTransaction(this.db, this.settings, this.attempt);
      await this.record.continueWrite(this.db, state);
    };
  }

  /** Records the failure in a new transaction. Returns `undefined` if nothing was committed after all. */
  async fail(send: Send, failure: Failure): Promise<Outcome | undefined> {
    const error = "error" in failure ? failure.error : undefined;
    if (error instanceof FinalRejection) return this.fail(send, { response: encodeRejection(error) });

    const response = "response" in failure ? failure.response : undefined;
    const rejection = asRejection(error, this.attempt);
    const status = rejection ? undefined : clientStatus(response ?? error);
    const decision: Decision = status ? { stage: "completed", state: "failed", status } : UNKNOWN;
    const end = this.record.failure(
      "committed",
      { ...decision, written: this.#written },
      {
        ...this.record.stored(status ? response : undefined),
        status,
        repeats_commits: rejection && REJECTED_CHANGES.includes(rejection.code),
      },
    );
    const { state } = resultOf<RecordedFailure>(await send([this.record.roleReset(), end]));
    if (state === null) return undefined;
    if (state === "succeeded") {
      const detail =
        "the write has committed, but its response was lost; retry with the same idempotency key";
      return { error: new Rejection("outcome_uncertain", detail) };
    }

    if (rejection) return { error: this.halfApplied(rejection) };
    return response && status ? { response: withOutcome(response, "created"), stored: true } : failure;
  }

  /** A client sends a rejected write again, which would repeat the part that has committed. */
  halfApplied(cause: Rejection): Rejection {
    const detail =
      `the handler committed a part of this write, and the rest was rejected (${cause.code}); read its resources ` +
      "in a new run before you write again. If the route has no effect outside the database, its owner can " +
      "declare it `atomic`";
    const members = { resource: this.attempt.resource, state: "unknown", applied: "unknown" };
    return new Rejection("outcome_unknown", detail, { ...members, cause: cause.toJSON() });
  }
}

/** Returns the 4xx of a response, or of an error from which the framework makes one. */
export function clientStatus(ending: unknown): number | undefined {
  const members = Object(ending) as { status?: unknown; statusCode?: unknown };
  const status = [members.status, members.statusCode].find((each) => typeof each === "number");
  return status !== undefined && status >= 400 && status < 500 ? status : undefined;
}
