/** Lookups, with which the worker of a job learns which of its writes the database has. */
import { randomUUID } from "node:crypto";
import type { ClientBase, Pool } from "pg";
import type { Accounts } from "./accounts.js";
import { asRejection, evaluate, inTransaction, isOutage } from "../database/database.js";
import type { Engine } from "../write/engine.js";
import { type RequestHeaders, header } from "../common/headers.js";
import type { Link } from "../cluster/link.js";
import { observe } from "../write/records.js";
import { Rejection } from "../common/rejection.js";
import { sentHeaders } from "../common/replays.js";
import { type GuardResponse, encodeRejection, encodeResult } from "../common/response.js";
import { METHODS } from "./route.js";
import { isWrite } from "./undeclared.js";
import type { Verdict } from "../database/verdict.js";
import type { GrantClaims } from "../cluster/verifier.js";

export const LOOKUP_HEADER = "ringfence-lookup";
export const GUARD_HEADER = "ringfence-guard";

const MAX_KEYS = 50;
const DEADLINE_MS = 10_000;
const EXPIRED = "ringfence.now_of($1) >= ($2::jsonb->>'exp')::numeric * 1000 + $3::bigint";
/** The row lock makes the commit flush the log, even if an unflushed transaction has already raised the marks. */
const FLUSH = `SELECT set_config('synchronous_commit', 'on', true) FROM ringfence.installation
  WHERE current_setting('synchronous_commit') = 'off' FOR KEY SHARE`;
/**
 * The first half outlasts a restart or a failover, but not a copy by a dump or a template. The second tells a physical
 * copy from its original, because no two servers start in the same microsecond.
 */
const GUARD_ID = `(
  SELECT concat('db.', left(encode(sha256(origin), 'hex'), 16), '.',
    left(encode(sha256(origin || timestamptz_send(pg_postmaster_start_time())), 'hex'), 16))
  FROM (SELECT oidsend(oid) || coalesce((SELECT timestamptz_send(server_start) FROM ringfence.installation), '')
    FROM pg_database WHERE datname = current_database()) AS own (origin))`;
const RECORDS = `ARRAY(
  SELECT jsonb_build_object('key', key, 'state', ringfence.state_at(operations, now), 'status', status,
    'replay', CASE WHEN $6::text[] && (ringfence.covering(resource) || resource) AND (account <> $8) IS NOT TRUE
      THEN ringfence.told(operations, 'replayed', $7, now) END)
  FROM ringfence.operations, ringfence.now_of($1) AS now
  WHERE cluster = $2 AND tenant = $3 AND principal = $4 AND key = ANY ($5))`;

interface Lookup {
  method: string;
  keys: string[];
  responses?: boolean;
}

interface Row {
  key: string;
  state: string;
  status: number | null;
  replay: Verdict | null;
}

/**
 * Returns the methods whose routes may answer a request: none unless it is the lookup of a write, and all if it is
 * a malformed one, which any guard can reject.
 */
export function lookupMethods(method: string | undefined, headers: RequestHeaders): string[] {
  if (method !== "GET" || headers[LOOKUP_HEADER] === undefined) return [];
  const lookup = parseLookup(headers);
  if (!lookup) return METHODS;
  // Another spelling would reach the same route, but miss its entry in `unguarded`.
  return /^[A-Z][A-Z-]*$/.test(lookup.method) && isWrite(lookup.method) ? [lookup.method] : [];
}

export class Lookups {
  /** Names the database, so that a worker knows which writes and lookups have reached the same one. */
  id: string = randomUUID();

  constructor(
    private readonly engine: Engine,
    private readonly link: Link,
    private readonly accounts: Accounts,
  ) {}

  async readId(pool: Pool): Promise<void> {
    // Writes work with a random ID too, as for a role that cannot answer lookups.
    this.id = await evaluate<string>(pool, GUARD_ID).catch(() => this.id);
  }

  /** `isCertain` is false if another handler may have taken the write, so that a missing record proves nothing. */
  async answer(headers: RequestHeaders, isCertain: boolean, request: unknown): Promise<GuardResponse> {
    try {
      const token = header(headers, "Ringfence-Grant");
      if (token === undefined)
        throw new Rejection("precondition_required", "a lookup needs `Ringfence-Grant`");
      const grant = await this.link.verifier().grant(token);
      const lookup = parseLookup(headers);
      if (!lookup) {
        throw new Rejection(
          "invalid_precondition",
          `\`Ringfence-Lookup\` must be JSON with a \`method\` and at most ${MAX_KEYS} \`keys\``,
        );
      }

      const account = this.accounts.ofRead(request);
      const found = await inTransaction(
        this.engine.pool,
        (db) => this.#read(db, grant, lookup, account),
        DEADLINE_MS,
      );
      // Another server or a copy may have taken the database's place since the start.
      this.id = found.id;
      return await encodeResult({
        body: { fenced: found.isExclusive && isCertain, records: found.records },
        headers: { "cache-control": "no-store", "ringfence-outcome": "lookup", [GUARD_HEADER]: this.id },
      });
    } catch (error) {
      return encodeRejection(asRejection(error) ?? this.#report(error));
    }
  }

  async #read(db: ClientBase, grant: GrantClaims, { keys, responses }: Lookup, account: string | undefined) {
    const { clock, leewayMs, retentionMs } = this.engine.settings;
    const now = { now_unix_ms: clock?.() };
    if (await evaluate(db, EXPIRED, [now, grant, leewayMs])) {
      throw new Rejection("grant_expired", "the grant has expired; send the lease's latest grant");
    }

    // Raising the marks waits for an earlier holder's open write, and rejects its later ones.
    await observe(db, grant);
    await db.query(FLUSH);

    const scopes = await evaluate<{ s: string; m: string }[]>(db, "ringfence.expand_grant($1)->'scopes'", [
      grant,
    ]);
    const shown = responses ? scopes.map(({ s }) => s) : [];
    const { iss, tenant, principal } = grant;
    const rows = await evaluate<Row[]>(db, RECORDS, [
      now,
      iss,
      tenant,
      principal,
      keys,
      shown,
      retentionMs,
      account,
    ]);
    return {
      id: await evaluate<string>(db, GUARD_ID),
      // Optimistic holders do not exclude each other.
      isExclusive: scopes.some(({ m }) => m === "x"),
      records: Object.fromEntries(rows.map((row) => [row.key, describe(row)])),
    };
  }

  #report(error: unknown): Rejection {
    this.engine.report("failed to look up the writes of a job", error);
    return isOutage(error)
      ? new Rejection("busy", "the database is unavailable; retry the lookup")
      : new Rejection("internal", "the lookup failed; check the service's log");
  }
}

function describe({ state, status, replay }: Row): object {
  if (replay?.verdict !== "done") return { state, status, headers: null, body: null };
  // PostgreSQL breaks base64 into lines.
  return { state, status, headers: sentHeaders(replay.headers), body: replay.body.replaceAll("\n", "") };
}

function parseLookup(headers: RequestHeaders): Lookup | undefined {
  try {
    const { method, keys, responses = false } = JSON.parse(header(headers, LOOKUP_HEADER)!) as Lookup;
    const isKey = (key: unknown) => typeof key === "string" && !key.includes("\0");
    const hasKeys = Array.isArray(keys) && keys.length <= MAX_KEYS && keys.every(isKey);
    const isValid = hasKeys && typeof method === "string" && typeof responses === "boolean";
    return isValid ? { method, keys, responses } : undefined;
  } catch {
    return undefined;
  }
}
