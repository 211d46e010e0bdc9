/** The handler's view of an admitted write. */
import type { ClientBase, QueryResultRow } from "pg";
import type { Attempt } from "./attempt.js";
import { type Version, missingVersion, versionText } from "./preconditions.js";
import { Rejection } from "./rejection.js";
import type { GrantClaims } from "./verifier.js";

export type Statement = readonly [sql: string, values?: unknown[]];

/** An admitted write. It is valid until the handler returns or throws. */
export class Write {
  /** The connection of the write's transaction. Send every statement through it, never through the pool. */
  readonly db: ClientBase;
  readonly grant: GrantClaims;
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
  readonly #attempt: Attempt;
  #ended = false;

  /** @internal */
  constructor(db: ClientBase, attempt: Attempt) {
    this.#attempt = attempt;
    this.grant = attempt.grant;
    this.resource = attempt.resource;
    this.preview = attempt.preview;
    this.creates = attempt.expected !== undefined && attempt.expected.etag === undefined;
    this.versions = attempt.expected?.versions ?? [];
    // A task that outlives the handler, as in a failed `Promise.all`, must not write after the rollback.
    const query = (...parameters: Parameters<ClientBase["query"]>) =>
      this.#ended
        ? Promise.reject(new Error("the guarded write has ended; await every query in the handler"))
        : db.query(...parameters);
    this.db = new Proxy(db, {
      get: (target, name): unknown => (name === "query" ? query : Reflect.get(target, name)),
    });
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
    if (!rowCount) throw this.#mismatch(await this.#readVersion(current));
    if (!rows[0])
      throw new TypeError("the statement of `fencedUpdate` returned no row; add `RETURNING version`");
    this.versionChecked = true;
    return rows[0];
  }

  /**
   * Rejects the write unless the caller expects this version, which is `undefined` for an absent resource.
   * Read it with `FOR UPDATE`, or on a route with `alone`; otherwise the check is a race.
   */
  checkVersion(current: Version | null | undefined): void {
    const version = current == null ? null : versionText(current);
    this.seenVersion = version;
    if (!(version === null ? this.creates : this.versions.includes(version))) throw this.#mismatch(version);
    this.versionChecked = true;
  }

  /** @internal */
  end(): void {
    this.#ended = true;
  }

  async #readVersion([text, values]: Statement): Promise<string | null> {
    const { rows } = await this.db.query<[Version]>({ text, values, rowMode: "array" });
    return rows[0] ? versionText(rows[0][0]) : null;
  }

  #mismatch(version: string | null): Rejection {
    if (!this.#attempt.expected) return missingVersion();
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
