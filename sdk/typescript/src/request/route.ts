/** The parts of a write by which a router can choose a database, and the form in which they are stored. */
import { createHash } from "node:crypto";
import { unescape } from "node:querystring";
import { InvalidRequest } from "../common/errors.js";
import type { HistoryEntry } from "../common/types.js";
import { parseUrl } from "./url.js";

/** Leaves room for the flags within the cluster's limit. */
const MAX_ROUTE_BYTES = 2000;
/** Stands for all parts of a route that is too long to store. */
const OVERFLOW = "*";
const MAX_SHORT_CHARS = 7;

// A probe leaves these flags among a route's withheld parts.
/** The ID of the write's guard. A stored history can also have it for the replicas of one database. */
export const GUARD = "ringfence-guard";
/** Every part of the route selects the database, whatever its name. */
export const SELECTS = "ringfence-selects";
/** The write's database, which has answered more than once to the same credential. */
export const DATABASE = "ringfence-database";
/** The flag of a step's write that has succeeded at a route without a guard, which would execute it again. */
export const UNGUARDED = "ringfence-unguarded";
/** Stands for the values that a write's own `fetch` or dispatcher adds. */
export const OWN_FETCH: Part = ["(fetch)", "(hidden)"];

/** These describe the write itself, so a lookup does not repeat them. */
const IGNORED_HEADER = RegExp(
  "^((accept|content|if|proxy|ringfence|sec|x-b3|x-datadog|x-stainless)-.*|accept|b3|baggage|cache-control" +
    "|connection|date|digest|expect|idempotency-key|keep-alive|pragma|prefer|range|repr-digest|sentry-trace" +
    "|te|traceparent|tracestate|trailer|transfer-encoding|upgrade|user-agent|x-amzn-trace-id" +
    "|x-cloud-trace-context|x-correlation-id|x-http-method-override|x-request-id|want-ringfence-resource)$",
);
const CREDENTIAL_NAME = RegExp(
  "access|assert|auth|bearer|cert|code|cookie|cred|csrf|dsn|hash|jwt|key|login|mac|nonce|otp|pass|pin" +
    "|private|pw|secret|sess|sid|sig|ticket|token|xsrf",
  "i",
);
const TENANT_NAME = RegExp(
  "^(x-)?(forwarded-)?(account|customer|database|db|env|environment|namespace|org|organization" +
    "|project|realm|schema|tenant|workspace)([-_]?(id|name))?$",
);
/** Unlike its tenant, a retry can change these when it fails over. */
const LOCATION_NAME =
  /^(x-)?(forwarded-)?(cell|cluster|host|partition|region|shard|site|zone)([-_]?(id|name))?$/;
const PLAIN = /^[\w.:-]{0,64}$/;
const NAME = /^[^\s?=&:,*]+$/;

/** A header, or a query parameter as sent, whose name then starts with `?`. */
export type Part = [name: string, value: string];
export type Route = Required<NonNullable<HistoryEntry["route"]>>;

/** The names that a worker has declared to select a database, in lower case. */
export type Declared = readonly string[];

export function declare(names: readonly string[] = []): Declared {
  if (Array.isArray(names) && names.every((name) => typeof name === "string" && NAME.test(name)))
    return names.map((name: string) => unescape(name).toLowerCase());
  throw new InvalidRequest(
    "invalid_field",
    '`routing` must list names of headers or query parameters, as in ["X-Pool"]',
  );
}

/** Returns the parts that select a database: the usual ones and the declared ones. */
export function counted(parts: Part[], declared: Declared): Part[] {
  const isUsual = (part: Part) => isTenant(part) || LOCATION_NAME.test(labelOf(part));
  return parts.filter((part) => isUsual(part) || part[0] === OVERFLOW || declared.includes(labelOf(part)));
}

export function isTenant(part: Part): boolean {
  return TENANT_NAME.test(labelOf(part));
}

/** Returns the headers of a request by name, and then its query parameters in their order. */
export function partsOf(url: string, headers: Headers, declared: Declared = []): Part[] {
  const { host, search } = parseUrl(url);
  const isPart = ([name, value]: Part) =>
    (declared.includes(name) || !IGNORED_HEADER.test(name)) && !(name === "host" && value === host);
  return [...[...headers].filter(isPart), ...search.slice(1).split("&").filter(Boolean).map(queryPart)];
}

/** Returns the route with the parts that count, and with those that a probe has found. */
export function routeOf(job: string, all: Part[], declared: Declared = [], probed: Part[] = []): Route {
  const named = counted(all, declared);
  const parts = all.filter((part) => named.includes(part) || probed.includes(part));
  const stored = parts.filter((part) => (probed.includes(part) ? isShort(part) : mayBeStored(part)));
  const withheld = parts.filter((part) => !stored.includes(part)).map((part) => digested(job, part));
  if ([...stored, ...withheld].flat().join("").length <= MAX_ROUTE_BYTES)
    return { ...split(stored), withheld };
  return { headers: [], query: [], withheld: [digested(job, [OVERFLOW, parts.flat().join("\n")])] };
}

export function split(parts: Part[]): Omit<Route, "withheld"> {
  const pairOf = ([name, value]: Part) => (name === "?" ? value : `${name.slice(1)}=${value}`);
  return {
    headers: parts.filter(([name]) => name[0] !== "?"),
    query: parts.filter(([name]) => name[0] === "?").map(pairOf),
  };
}

export function storedParts(route: HistoryEntry["route"]): Part[] {
  return [...(route?.headers ?? []), ...(route?.query ?? []).map(queryPart)];
}

/** Returns the digests by which routes are compared. A stored history can also have other parts. */
export function identityOf(job: string, route: HistoryEntry["route"], declared: Declared): Set<string> {
  const stored = counted(storedParts(route), declared).map((part) => digested(job, part));
  return new Set([...stored, ...counted(route?.withheld ?? [], declared)].map(String));
}

export function hasFlag(route: HistoryEntry["route"], flag: string): boolean {
  return !!route?.withheld?.some(([name]) => name === flag);
}

/** Returns the digests of all parts of a route. */
export function digestsOf(job: string, route: HistoryEntry["route"]): string[] {
  const flags = [GUARD, SELECTS, DATABASE, UNGUARDED];
  const secrets = (route?.withheld ?? []).filter(([name]) => !flags.includes(name));
  return [...storedParts(route).map((part) => digested(job, part)), ...secrets].map(String);
}

export function digested(job: string, [name, value]: Part): Part {
  return [name, createHash("sha256").update(`${job}\n${name}\n${value}`).digest("hex").slice(0, 8)];
}

/** Returns the name by which a worker declares a part. */
function labelOf([name, value]: Part): string {
  return unescape(name.replace(/^\?/, "") || value).toLowerCase();
}

/** Returns whether a value is too short for a key, so that it may be stored although its name is unknown. */
export function isShort(part: Part): boolean {
  return mayBeStored(part) && part[1].length <= MAX_SHORT_CHARS;
}

export function mayBeStored(part: Part): boolean {
  const isFlag = part[0] === "?";
  return isFlag || (PLAIN.test(part[1]) && !CREDENTIAL_NAME.test(labelOf(part)));
}

function queryPart(pair: string): Part {
  const at = pair.indexOf("=");
  return at > 0 ? [`?${pair.slice(0, at)}`, pair.slice(at + 1)] : ["?", pair];
}
