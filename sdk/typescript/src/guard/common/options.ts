/** The guard's configuration. */
import type { KeyObject } from "node:crypto";
import type { ClientBase, Pool } from "pg";
import type { Client } from "../../client.js";
import { MAX_TIMER_MS } from "../../common/time.js";
import type { KeySet } from "../cluster/keys.js";
import type { Settings } from "../write/execution.js";
import type { RecordSettings } from "../write/records.js";

/** The options of {@link Guard.connect}. */
export interface GuardOptions extends Partial<RecordSettings> {
  /** The pool of the database that holds the application's data. */
  pool: Pool;
  /** The connection to the cluster. Default: from the environment, or none if `jwks` is set. */
  client?: Client;
  /**
   * Returns the name of the agent account that has sent an authenticated request, or `undefined` for any other
   * caller. Those callers use protected routes without a grant, and the service starts without the cluster.
   * Declare the parameter with the type of your framework's request. Default: every caller is an agent.
   */
  agent?(this: void, request: unknown): string | null | undefined;
  /**
   * The write routes that agents may use without the guard, such as `POST /login` or `POST /hooks/{name}`. An agent's
   * write to any other undeclared route gets 403. Default: none.
   */
  unguarded?: string[];
  /**
   * Runs first in each transaction of an agent's write, before the guard reads a row. Use it for local settings,
   * such as a tenant. It also runs for rejections and replays, so it must not write. A local setting ends with a
   * real commit, so this runs again after each. It does not run for `routes.etag`, which precedes authentication.
   *
   * An agent's statements have the role, settings and type parsers of the guard's pool, so configure that like your
   * usual client. Set a tenant with `set_config('app.tenant', $1, true)`, whose `true` keeps the connection's next
   * request from inheriting it.
   */
  prepare?(this: void, db: ClientBase, request: unknown): unknown;
  /** Saved keys. They pin the cluster, and let the service start while it is unreachable or without a token. */
  jwks?: KeySet;
  /** The tenant whose grants are accepted. Default: `default`. */
  tenant?: string;
  /** Follows revocations and withdrawn approvals. Default: true if the client has a token. */
  follow?: boolean;
  /** Records receipts and sends them to the audit journal. Default: true if the client has a token. */
  receipts?: boolean;
  /** Has no effect. The guard's token authenticates its receipts, and the audit journal keeps no signature of theirs. */
  receiptKey?: KeyObject;
  /** The interval at which the cluster's keys are fetched again. Default: one minute. */
  keyRefreshMs?: number;
  /** Receives failures of the database and the background tasks. Default: `console.error`. */
  onError?: (error: Error) => void;
}

const OPTION_NAMES: Record<keyof GuardOptions, true> = {
  pool: true,
  client: true,
  agent: true,
  unguarded: true,
  prepare: true,
  jwks: true,
  tenant: true,
  follow: true,
  receipts: true,
  receiptKey: true,
  keyRefreshMs: true,
  onError: true,
  retentionMs: true,
  maxResponseBytes: true,
  leewayMs: true,
  clock: true,
};

/** Validates the options and applies their defaults. */
export function resolveSettings(
  options: GuardOptions,
  hasToken: boolean,
): Settings & { follow: boolean; keyRefreshMs: number } {
  const {
    retentionMs = 86_400_000,
    maxResponseBytes = 65_536,
    leewayMs = 5000,
    keyRefreshMs = 60_000,
  } = options;
  const { follow = hasToken, receipts = hasToken, clock, prepare } = options;
  checkNames(options, OPTION_NAMES);
  if (options.agent !== undefined && typeof options.agent !== "function") {
    throw new TypeError("`agent` must be a function that returns the name of the calling agent's account");
  }
  if (prepare !== undefined && typeof prepare !== "function") {
    throw new TypeError("`prepare` must be a function that takes the transaction's client and the request");
  }
  checkRange("retentionMs", retentionMs, 1);
  checkRange("maxResponseBytes", maxResponseBytes, 0);
  checkRange("leewayMs", leewayMs ?? 0, 0);
  checkRange("keyRefreshMs", keyRefreshMs, 1, MAX_TIMER_MS);
  if ((follow || receipts) && !hasToken) {
    throw new TypeError("`follow` and `receipts` need a client with a `target` token; set RINGFENCE_TOKEN");
  }
  return {
    retentionMs,
    maxResponseBytes,
    leewayMs,
    keyRefreshMs,
    follow,
    clock,
    prepare,
    hasReceipts: receipts,
  };
}

/** In plain JavaScript, a misspelled option would silently disable a protection. */
export function checkNames(options: object, known: object): void {
  const unknown = Object.keys(options).find((name) => !Object.hasOwn(known, name));
  if (unknown) throw new TypeError(`unknown option \`${unknown}\`; use ${Object.keys(known).join(", ")}`);
}

export function checkRange(name: string, value: number, min: number, max = Number.MAX_SAFE_INTEGER): void {
  if (!Number.isInteger(value) || value < min || value > max) {
    throw new RangeError(`\`${name}\` must be an integer from ${min} to ${max}, found ${value}`);
  }
}
