/** Calls of the SQL functions for one attempt. All fencing, idempotency and approval rules live in them. */
import type { ClientBase } from "pg";
import type { Attempt } from "./attempt.js";
import { evaluate } from "./database.js";
import type { GuardResponse } from "./response.js";
import type { Verdict } from "./verdict.js";
import type { GrantClaims } from "./verifier.js";

/** Cookies, credentials and request IDs apply only to the first request. */
const STORED_HEADER =
  /^(cache-control|content-(language|location|type)|etag|last-modified|link|location|preference-applied|ringfence-version)$/;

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

export class OperationRecord {
  constructor(
    private readonly db: ClientBase,
    private readonly attempt: Attempt,
    private readonly settings: RecordSettings,
  ) {}

  /** Raises the marks, checks the attempt and claims its key if it is permitted. */
  judge(): Promise<Verdict> {
    const expanded = "jsonb_set($1, '{grant}', ringfence.expand_grant($1::jsonb->'grant'))";
    return evaluate(this.db, `ringfence.judge(${expanded})`, [this.#argument()]);
  }

  async finish(state: string, { status, headers, body }: GuardResponse, changed: string[]): Promise<void> {
    const fits = body.length <= this.settings.maxResponseBytes;
    const finished = await evaluate(
      this.db,
      "ringfence.finish($1, $2, $3, $4, $5, made => $6, fields => $7)",
      [
        this.#argument(),
        fits ? status : null,
        JSON.stringify(headers.filter(([name]) => STORED_HEADER.test(name))),
        fits ? body : null,
        state,
        new Map(headers).get("ringfence-version"),
        changed.length > 0 ? JSON.stringify(changed) : null,
      ],
    );
    if (!finished) throw new Error("the handler ended the transaction; remove its COMMIT or ROLLBACK");
  }

  async free(): Promise<void> {
    await evaluate(this.db, "ringfence.free($1)", [this.#argument()]);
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

  #argument(): string {
    const { grant, approval, key, fingerprint, resource, action, preview, alone } = this.attempt;
    return JSON.stringify({
      grant,
      approval,
      key,
      fingerprint,
      resource,
      action,
      preview,
      alone,
      business_key: this.attempt.businessKey,
      expected_versions: this.attempt.expected?.versions,
      leeway_ms: this.settings.leewayMs,
      retention_ms: this.settings.retentionMs,
      now_unix_ms: this.settings.clock?.(),
    });
  }
}
