/**
 * The headers that keep a shared cache from mixing the reads of people and agents. A person's response has no position,
 * so an agent that got it could write from old content. An agent's stored response would be served again after every
 * 412.
 */
import type { OutgoingHttpHeader, ServerResponse } from "node:http";

const VARY = ["Ringfence-Read", "Want-Ringfence-Read-Position"];
const NOT_STORED = "no-store, no-transform";
const LIFETIMES = ["expires", "x-accel-expires", "surrogate-control", "cdn-cache-control"];

/** The headers of a response that has not been sent. */
export interface ResponseHeaders {
  get(name: string): unknown;
  set(name: string, value: string): void;
  delete(name: string): void;
}

export function isRead(method: string | undefined): boolean {
  return method === "GET" || method === "HEAD";
}

/** The result is one line, because nginx before 1.23 reads only the last. */
export function addVary(headers: ResponseHeaders): void {
  const own = String((headers.get("vary") as OutgoingHttpHeader | undefined) ?? "").split(",");
  const names = own.map((name) => name.trim()).filter(Boolean);
  if (names.includes("*")) return;
  const known = names.map((name) => name.toLowerCase());
  headers.set("vary", [...names, ...VARY.filter((name) => !known.includes(name.toLowerCase()))].join(", "));
}

export function forbidStoring(headers: ResponseHeaders): void {
  headers.set("cache-control", NOT_STORED);
  for (const name of LIFETIMES) headers.delete(name);
}

/** Calls `change` when the status and all headers of a response are known, also those that are given to `writeHead`. */
export function beforeHeaders(
  res: ServerResponse,
  change: (status: number, headers: ResponseHeaders) => void,
): void {
  const writeHead = res.writeHead.bind(res) as (status: number, message?: string) => ServerResponse;
  res.writeHead = (status: number, ...rest: unknown[]) => {
    const given = pairsOf(rest.find((parameter) => typeof parameter === "object") ?? {});
    for (const [name] of given) res.removeHeader(name);
    for (const [name, value] of given) {
      if (res.hasHeader(name)) res.appendHeader(name, value as string);
      else res.setHeader(name, value);
    }

    change(status, {
      get: (name) => res.getHeader(name),
      set: (name, value) => void res.setHeader(name, value),
      delete: (name) => res.removeHeader(name),
    });
    return typeof rest[0] === "string" ? writeHead(status, rest[0]) : writeHead(status);
  };
}

/** Returns a response whose headers can be changed. Those of a fetched one cannot. */
export function changeHeaders(original: Response, change: (headers: Headers) => void): Response {
  // The response of a WebSocket cannot be copied.
  if (original.status < 200) return original;
  const response = new Response(original.body, original);
  change(response.headers);
  return response;
}

export function pairsOf(headers: object): [string, OutgoingHttpHeader][] {
  if (!Array.isArray(headers)) return Object.entries(headers) as [string, string][];
  if (Array.isArray(headers[0])) return headers as [string, string][];
  const list = headers as string[];
  return list.flatMap((name, index): [string, string][] =>
    index % 2 === 0 ? [[name, list[index + 1]!]] : [],
  );
}
