/** The parts of a write by which a router can choose a database, and the form in which they are stored. */
import { createHash } from "node:crypto";
import type { HistoryEntry } from "../types.js";

/** Leaves room for the guard's ID within the cluster's limit. */
const MAX_ROUTE_BYTES = 2000;
const MAX_SHORT_CHARS = 7;
export const GUARD = "ringfence-guard";

const IGNORED_HEADER = RegExp(
  "^((accept|content|if|proxy|ringfence|sec|x-b3|x-datadog|x-stainless)-.*|accept|b3|baggage|cache-control" +
    "|connection|date|digest|expect|idempotency-key|keep-alive|pragma|prefer|range|repr-digest|sentry-trace" +
    "|te|traceparent|tracestate|trailer|transfer-encoding|upgrade|user-agent|x-amzn-trace-id" +
    "|x-cloud-trace-context|x-correlation-id|x-http-method-override|x-request-id)$",
);
const CREDENTIAL_NAME = RegExp(
  "access|assert|auth|bearer|cert|code|cookie|cred|csrf|dsn|hash|jwt|key|login|mac|nonce|otp|pass|pin" +
    "|private|pw|secret|sess|sid|sig|ticket|token|xsrf",
  "i",
);
const ROUTING_NAME = RegExp(
  "^(\\?|x-)?(forwarded-)?(account|cell|cluster|customer|database|db|env|environment|host|namespace|org" +
    "|organization|partition|project|realm|region|schema|shard|site|tenant|workspace|zone)([-_]?(id|name))?$",
  "i",
);
const PLAIN = /^[\w.:-]{0,64}$/;
const QUERY_PAIR = /^([\w.-]{1,32})=([^=].*)$/;

/** A header, or a query parameter as sent, whose name then starts with `?`. */
export type Part = [name: string, value: string];
export type Route = Required<NonNullable<HistoryEntry["route"]>>;

/** Returns the headers of a request by name, and then its query parameters in their order. */
export function partsOf(url: string, headers: Headers): Part[] {
  const { host, search } = new URL(url);
  const isPart = ([name, value]: Part) => !IGNORED_HEADER.test(name) && !(name === "host" && value === host);
  return [...[...headers].filter(isPart), ...search.slice(1).split("&").filter(Boolean).map(queryPart)];
}

export function routeOf(job: string, parts: Part[]): Route {
  const stored = parts.filter(mayBeStored);
  const withheld = parts.filter((part) => !mayBeStored(part)).map((part) => digested(job, part));
  if ([...stored, ...withheld].flat().join("").length <= MAX_ROUTE_BYTES)
    return { ...split(stored), withheld };
  return { headers: [], query: [], withheld: [digested(job, ["*", parts.flat().join("\n")])] };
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

export function withheldParts(route: HistoryEntry["route"]): Part[] {
  return route?.withheld?.filter(([name]) => name !== GUARD) ?? [];
}

export function digested(job: string, [name, value]: Part): Part {
  return [name, createHash("sha256").update(`${job}\n${name}\n${value}`).digest("hex").slice(0, 8)];
}

function mayBeStored([name, value]: Part): boolean {
  if (CREDENTIAL_NAME.test(name) || !PLAIN.test(value)) return false;
  return value.length <= MAX_SHORT_CHARS || ROUTING_NAME.test(name);
}

/** Text without a value may itself be a credential, so it must not become a name. */
function queryPart(pair: string): Part {
  const match = QUERY_PAIR.exec(pair);
  return match ? [`?${match[1]}`, match[2]!] : ["?", pair];
}
