/** Lookups, with which the worker of a job learns which of its writes the database has. */
import { randomUUID } from "node:crypto";
import type { Pool } from "pg";
import type { Accounts } from "./accounts.js";
import { ask, call } from "../database/calls.js";
import { asRejection, isOutage } from "../database/database.js";
import { inBatches } from "../database/transactions.js";
import type { Engine } from "../write/engine.js";
import { type RequestHeaders, header } from "../common/headers.js";
import type { Link } from "../cluster/link.js";
import { Rejection } from "../common/rejection.js";
import { sentHeaders } from "../common/replays.js";
import { type GuardResponse, encodeRejection, encodeResult } from "../common/response.js";
import { METHODS } from "./route.js";
import { isWrite } from "./undeclared.js";
import type { GrantClaims } from "../cluster/verifier.js";

export const LOOKUP_HEADER = "ringfence-lookup";
export const GUARD_HEADER = "ringfence-guard";

const MAX_KEYS = 50;
const DEADLINE_MS = 10_000;
const DESCRIPTION = call("ringfence.describe_database");

interface Lookup {
  method: string;
  keys: string[];
  responses?: boolean;
}

interface Found {
  /** Set if the grant has expired. */
  verdict?: "refused";
  fenced: boolean;
  records: Record<
    string,
    {
      state: string;
      status: number | null;
      headers: [string, string][] | null;
      body: string | null;
      /** The headers that a record shows without its response. */
      kept_headers?: [string, string][];
    }
  >;
}

interface Description {
  guard_id: string | null;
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
    this.id = (await ask<Description>(pool, DESCRIPTION).catch(() => undefined))?.guard_id ?? this.id;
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

      const { fenced, records } = await this.#read(grant, lookup, this.accounts.ofRead(request));
      return await encodeResult({
        body: { fenced: fenced && isCertain, records },
        headers: { "cache-control": "no-store", "ringfence-outcome": "lookup", [GUARD_HEADER]: this.id },
      });
    } catch (error) {
      return encodeRejection(asRejection(error) ?? this.#report(error));
    }
  }

  async #read(grant: GrantClaims, { keys, responses }: Lookup, account: string | undefined): Promise<Found> {
    const { pool, settings } = this.engine;
    const lookup = call("ringfence.look_up", {
      claims: JSON.stringify(grant),
      keys,
      responses,
      account,
      leeway_ms: settings.leewayMs,
      retention_ms: settings.retentionMs,
      now_unix_ms: settings.clock?.(),
    });
    const rows = await inBatches(pool, (_db, { commit }) => commit([lookup, DESCRIPTION]), DEADLINE_MS);
    const [found, description] = rows.map(([json]) => JSON.parse(json!) as unknown) as [Found, Description];
    if (found.verdict)
      throw new Rejection("grant_expired", "the grant has expired; send the lease's latest grant");

    // Another server or a copy may have taken the database's place since the start.
    this.id = description.guard_id ?? this.id;
    for (const record of Object.values(found.records)) {
      record.headers = record.kept_headers ?? (record.headers && sentHeaders(record.headers));
      delete record.kept_headers;
    }
    return found;
  }

  #report(error: unknown): Rejection {
    this.engine.report("failed to look up the writes of a job", error);
    return isOutage(error)
      ? new Rejection("busy", "the database is unavailable; retry the lookup")
      : new Rejection("internal", "the lookup failed; check the service's log");
  }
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
