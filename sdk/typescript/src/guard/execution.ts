/** One attempt within its transaction: admission, the handler, the stored response and the receipt. */
import type { KeyObject } from "node:crypto";
import type { ClientBase } from "pg";
import type { Attempt } from "./attempt.js";
import { asRejection } from "./database.js";
import { type Decision, queueReceipt, rejected } from "./receipts.js";
import { OperationRecord, type RecordSettings } from "./records.js";
import { FinalRejection, Rejection } from "./rejection.js";
import {
  type GuardResponse,
  type WriteResult,
  encodeRejection,
  encodeResult,
  withOutcome,
} from "./response.js";
import { type StoredResult, rejectionFor } from "./verdict.js";
import { Write } from "./write.js";

const MAX_CHANGED_FIELDS = 64;

export type Handler = (write: Write) => WriteResult | Promise<WriteResult>;

/** An error is a value here, because the transaction must still commit the high-water marks. */
export type Outcome = { response: GuardResponse } | { error: unknown };

export interface Settings extends RecordSettings {
  receiptKey?: KeyObject;
}

export class Execution {
  /** Whether the transaction has raised high-water marks that must outlast it. */
  raisedMarks = false;
  readonly #record: OperationRecord;
  readonly #write: Write;

  constructor(
    private readonly db: ClientBase,
    private readonly attempt: Attempt,
    private readonly settings: Settings,
  ) {
    this.#record = new OperationRecord(db, attempt, settings);
    this.#write = new Write(db, attempt);
  }

  /** Leaves the transaction ready to commit, unless it throws. */
  async run(handler: Handler): Promise<Outcome> {
    if (this.attempt.preview) return this.#preview(handler);
    const verdict = await this.#record.judge();
    this.raisedMarks = true;
    if (verdict.verdict === "done") return this.#replay(verdict);
    if (verdict.verdict !== "permitted") return this.#reject(rejectionFor(verdict, this.attempt));

    await this.db.query("SAVEPOINT ringfence_write");
    try {
      const result = await this.#call(handler);
      return await this.#finish("succeeded", encodeResult(result), result.changed);
    } catch (error) {
      await this.db.query("ROLLBACK TO ringfence_write");
      if (error instanceof FinalRejection) {
        return this.#finish("failed", encodeRejection(await this.#describe(error)));
      }
      await this.#record.free();
      return this.#reject(error);
    }
  }

  async #call(handler: Handler): Promise<WriteResult> {
    try {
      const result = await handler(this.#write);
      if (this.attempt.versioned && !this.#write.versionChecked) {
        throw new Error(
          "the handler did not check the version; call `write.fencedUpdate` or `write.checkVersion`, " +
            "or set `versioned: false` on the route",
        );
      }
      return result;
    } finally {
      this.#write.end();
    }
  }

  async #finish(state: string, response: GuardResponse, fields: string[] = []): Promise<Outcome> {
    const changed = fields.slice(0, MAX_CHANGED_FIELDS).map(String);
    await this.#record.finish(state, response, changed);
    await this.#receipt({ stage: "completed", state, changed, ...response });
    return { response: withOutcome(response, "created") };
  }

  async #replay({ status, headers, body, state, outcome }: StoredResult): Promise<Outcome> {
    await this.#receipt({ stage: "replayed", state, status, headers });
    return { response: withOutcome({ status, headers, body: Buffer.from(body, "base64") }, outcome) };
  }

  async #reject(error: unknown): Promise<Outcome> {
    const rejection = asRejection(error);
    await this.#receipt(rejected(rejection));
    return { error: rejection ? await this.#describe(rejection) : error };
  }

  /** A preview admits propose-only grants, so nothing of it may be committed, not even marks. */
  async #preview(handler: Handler): Promise<Outcome> {
    let refused: Rejection | undefined;
    await this.db.query("SAVEPOINT ringfence_preview");
    try {
      const verdict = await this.#record.judge();
      if (verdict.verdict === "refused") refused = rejectionFor(verdict, this.attempt);
      if (verdict.verdict === "permitted") encodeResult(await this.#call(handler));
    } catch (error) {
      refused = asRejection(error);
      if (!refused || refused.status >= 500) return { error: refused ?? error };
    } finally {
      await this.db.query("ROLLBACK TO ringfence_preview");
    }
    const { command, fingerprint, resource, action } = this.attempt;
    const body = {
      command,
      fingerprint,
      resource,
      action,
      version: this.#write.seenVersion,
      refused: refused ? await this.#describe(refused) : null,
    };
    return {
      response: withOutcome(encodeResult({ body, headers: { "cache-control": "no-store" } }), "previewed"),
    };
  }

  async #describe({ code, message, members }: Rejection): Promise<Rejection> {
    const changed = code === "stale_version" ? await this.#record.changedFields() : undefined;
    return new Rejection(code, message, {
      resource: this.attempt.resource,
      changed_fields: changed,
      ...members,
    });
  }

  #receipt(decision: Decision): Promise<void> {
    return queueReceipt(this.db, this.settings.receiptKey, this.attempt, decision);
  }
}
