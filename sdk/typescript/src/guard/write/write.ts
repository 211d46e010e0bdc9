/** The handler's view of an admitted write. */
import type { ClientBase, QueryResultRow } from "pg";
import type { GrantClaims } from "../cluster/verifier.js";
import { type Version, MissingVersion, versionText } from "../common/preconditions.js";
import { Rejection } from "../common/rejection.js";
import type { Session } from "../database/session.js";
import type { Attempt } from "./attempt.js";
import type { EarlyRead } from "./recent.js";

/** An SQL statement and the values of its parameters. */
export type Statement = readonly [sql: string, values?: unknown[]];

/**
 * An admitted write. It is valid until the handler returns or throws.
 *
 * A route whose handler takes this serves only agents. If middleware has read the version, check it before the first
 * query. That check needs a `node:http` server, and does not cover a cached version.
 */
export class Write {
  /**
   * The client of the write's transaction. Send every statement through it or through `guard.db`.
   * A `COMMIT` after a `BEGIN` checks and commits the write so far. Without `BEGIN`, it fails the write.
   */
  readonly db: ClientBase;
  /** The verified claims of the caller's grant. */
  readonly grant: GrantClaims;
  /** The ID of the resource. No other guarded write to it runs until this one ends. */
  readonly resource: string;
  /** Whether the write will be rolled back because the caller asked for a preview. */
  readonly preview: boolean;
  /** Whether the caller requires the resource to be absent. */
  readonly creates: boolean;
  /** The versions that the write may replace, for `version = ANY ($n)`. */
  readonly versions: string[];
  /** @internal */
  seenVersion: string | null = null;
  /** @internal */
  versionChecked = false;
  /** @internal */
  earlyRead: EarlyRead | undefined;
  /** @internal */
  versionFloor = 0;
  readonly #attempt: Attempt;
  readonly #session: Session;

  /** @internal */
  constructor(session: Session, attempt: Attempt) {
    this.#session = session;
    this.db = session.client();
    this.#attempt = attempt;
    this.grant = attempt.grant;
    this.resource = attempt.resource;
    this.preview = attempt.preview;
    this.creates = attempt.expected !== undefined && attempt.expected.etag === undefined;
    this.versions = attempt.expected?.versions ?? [];
  }

  /**
   * Runs a statement that has the version check in its predicate, and returns its first `RETURNING` row.
   * Rejects the write with `stale_version` if no row changed. `current` selects the version, as its first column.
   */
  async fencedUpdate<Row extends QueryResultRow = QueryResultRow>(
    [sql, values]: Statement,
    current: Statement,
  ): Promise<Row> {
    if (this.preview) this.checkVersion(await this.#readVersion(current));
    const { rows, rowCount } = await this.db.query<Row>(sql, values);
    if (!rowCount) throw this.mismatch(await this.#readVersion(current));
    if (!rows[0])
      throw new TypeError("the statement of `fencedUpdate` returned no row; add `RETURNING version`");
    this.versionChecked = true;
    this.earlyRead = undefined;
    return rows[0];
  }

  /**
   * Rejects the write unless the caller expects this version, which is `undefined` for an absent resource.
   * If the version was read before the handler, the write is rolled back when another guarded write may have
   * replaced it. If code outside the guard also writes the row, read it with `FOR UPDATE`.
   */
  checkVersion(current: Version | null | undefined): void {
    const version = current == null ? null : versionText(current);
    const { hasRead, mayHaveRead } = this.#session;
    this.earlyRead = hasRead ? undefined : { version, isLocked: mayHaveRead };
    this.seenVersion = version;
    if (!(version === null ? this.creates : this.versions.includes(version))) throw this.mismatch(version);
    this.versionChecked = true;
  }

  /**
   * Returns the version to store after `current`, which is `undefined` for an absent resource. Unlike
   * `current + 1`, it skips the versions that a restore may have lost. In SQL, use `ringfence.next_version`.
   */
  nextVersion(current: Version | null | undefined): number {
    const next = Math.max(Number(current ?? 0), this.versionFloor) + 1;
    if (Number.isSafeInteger(next)) return next;
    throw new RangeError(
      `the version after ${current} is not a safe integer; use \`ringfence.next_version\` in SQL`,
    );
  }

  async #readVersion([text, values]: Statement): Promise<string | null> {
    const { rows } = await this.db.query<[Version]>({ text, values, rowMode: "array" });
    return rows[0] ? versionText(rows[0][0]) : null;
  }

  /** @internal */
  mismatch(version: string | null): Rejection {
    if (!this.#attempt.expected) return new MissingVersion();
    if (this.creates && version === null) return new Rejection("not_found", "the resource does not exist");
    const { etag } = this.#attempt.expected;
    const currentEtag = version === null ? undefined : `"${version}"`;
    const state = currentEtag ? `is at version ${currentEtag}` : "does not exist";
    const advice = /W\/|-gzip/.test(etag ?? "")
      ? "a weak or rewritten ETag never matches, so send the `Ringfence-Version` in `Ringfence-If-Version`"
      : "read it again, and check whether your change is still needed";
    const detail = `the resource ${state}, but the request expected ${etag ?? "it to be absent"}; ${advice}`;
    return new Rejection("stale_version", detail, { expected_etag: etag, current_etag: currentEtag });
  }
}
