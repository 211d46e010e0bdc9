/** The events that a worker records in the history of its job. */
import { createHash } from "node:crypto";
import { warnOnce } from "../common/errors.js";
import type { HistoryEntry } from "../common/types.js";
import { type Evidence, isSuccess } from "../request/evidence.js";
import { READ_POSITION } from "../request/position-header.js";
import type { Prepared } from "../request/prepare.js";
import type { Route } from "../request/route.js";
import { parseUrl } from "../request/url.js";

const MAX_CONDITION_BYTES = 256;

export interface Begin {
  step: string;
  arguments: string;
  undoes?: string;
  rerunnable?: boolean;
  tool?: NonNullable<HistoryEntry["tool"]>;
  /** The pairs of history positions between which a tool call's conversation has read. */
  reads?: [from: number, to: number][];
  unguarded?: boolean;
}

/** A write that is about to be sent. */
export interface Write {
  step?: string;
  key?: string;
  name?: string;
  target?: string;
  route?: Route;
}

export interface End {
  step: string;
  result?: string;
  finding?: Finding;
  /** The version that the last write required, if it was rejected as stale. */
  stale?: string;
  no_effect?: boolean;
  read_positions?: string;
}

export type HistoryEvent =
  | { begin: Begin }
  | { send: Write }
  | { end: End }
  | { report: Finding[] }
  | { repeat: string }
  | { resume: Record<string, never> }
  | { adopt: Record<string, never> }
  | { mark: Record<string, never> };

export interface HistoryUpdate {
  /** After `begin`, `null` means that there is nothing to undo. */
  entry: HistoryEntry | null;
  /** After `begin`, the result of a finished step. */
  result: string | null;
  read_positions?: string;
  mark?: number;
  /** After a stale write, the steps that run again, or else those that are not declared safe to. */
  reset?: string[];
  blocked_by?: string[];
}

/** Evidence about one send of a write. */
export interface Finding extends Pick<HistoryEntry, "number" | "sends"> {
  kind: Exclude<Evidence, "unknown"> | "absent" | "lost";
  status?: number | null;
  guard?: string;
}

/** Returns the method and URL under which a write is recorded. The query can hold a credential. */
export function targetOf({ url, init }: Prepared): string {
  const { origin, pathname } = parseUrl(url);
  return `${init.method} ${origin}${pathname}`;
}

export function guardOf({ headers }: Response): string | undefined {
  return /^[\w.-]{1,64}$/.exec(headers.get("Ringfence-Guard") ?? "")?.[0];
}

/** Returns the finding for a request to a guarded service, unless its outcome is unknown. */
export function findingOf(
  { number, sends }: HistoryEntry,
  kind: Evidence,
  response?: Response,
): Finding | undefined {
  if (kind === "unknown") return undefined;
  if (!response) return { number, sends, kind };
  // A conflict shows that an earlier request succeeded, but not with which status.
  const status = kind !== "done" || isSuccess(response) ? response.status : undefined;
  return { number, sends, kind, status, guard: guardOf(response) };
}

export function isUnguardedSuccess({ ok, headers }: Response): boolean {
  return ok && !headers.has("Ringfence-Outcome");
}

export function warnIfUnguarded({ url }: Prepared, response: Response): void {
  if (!isUnguardedSuccess(response)) return;
  warnOnce(
    `a route of ${parseUrl(url).origin} is not guarded, so a retry can repeat a write whose response is lost`,
    "guard the route, call it through the gateway, or make the write in a run-once function",
  );
}

export function staleCondition({ init }: Prepared, { status, headers }: Response): string | undefined {
  if (status !== 412 && headers.get("Ringfence-Error") !== "stale_version") return undefined;
  const version = init.headers.get("If-Match") ?? init.headers.get("Ringfence-If-Version") ?? "";
  // The cluster looks for a condition that recurs, and each try of `retryOnConflict` has a new writer ID.
  const condition = version + (init.headers.get(READ_POSITION) ?? "").replace(/,writer=\w+$/, "");
  return Buffer.byteLength(condition) <= MAX_CONDITION_BYTES
    ? condition
    : createHash("sha256").update(condition).digest("hex");
}
