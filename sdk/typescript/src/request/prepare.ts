/** The arguments of `fetch` as a request that can be compared with others, and sent again. */
import { types } from "node:util";
import { parseJson } from "../transport/wire.js";
import { RequestDigest } from "./digest.js";
import { withoutIds } from "./json-rpc.js";
import { Spool } from "./spool.js";
import { parseUrl } from "./url.js";

export type Fetch = typeof globalThis.fetch;
export type FetchInput = Parameters<Fetch>[0];

export const READS = ["GET", "HEAD", "OPTIONS"];

export interface Prepared {
  url: string;
  init: RequestInit & { method: string; headers: Headers; signal?: AbortSignal };
  digest: string;
  /** Whether an earlier send under its key may have taken effect, or may still do so. */
  hasLostSend?: boolean;
  /** The key that it must share with an earlier try of `retryOnConflict`, unless it has one of its own. */
  sharedKey?: string;
}

/** Reads the whole body, because the key depends on it and a resend must be identical. Call `release` afterwards. */
export async function prepare(input: FetchInput, init?: RequestInit): Promise<Prepared> {
  // `Request` would turn text into a stream, which is slow to create and to read.
  const text =
    typeof init?.body === "string" && !isRequest(input) && !READS.includes(methodOf(input, init))
      ? init.body
      : undefined;
  const request = new Request(
    isRequest(input) ? adopt(input, init) : input,
    text === undefined ? init : { ...init, body: null },
  );
  const { url, method, headers } = request;
  if (text !== undefined && !headers.has("Content-Type"))
    headers.set("Content-Type", "text/plain;charset=UTF-8");

  const signal = init?.signal ?? (isRequest(input) ? input.signal : undefined);
  signal?.throwIfAborted();

  let body: ArrayBuffer | Spool | null = null;
  let streamed: RequestDigest | undefined;
  if (isInMemory(init?.body)) {
    body = text === undefined ? await request.arrayBuffer() : new TextEncoder().encode(text).buffer;
  } else if (request.body) {
    body = await Spool.collect(digested(request.body, (streamed = new RequestDigest(request)), signal));
  }
  const digest = body instanceof Spool ? streamed! : new RequestDigest(request);
  if (types.isArrayBuffer(body)) digest.update(withoutIds(body));

  // Following a redirect would forward the grant to any host.
  const prepared: Prepared["init"] = { ...init, method, headers, body, signal, redirect: "manual" };
  if (body instanceof Spool) {
    headers.set("Content-Length", String(body.size));
    Object.assign(prepared, { duplex: "half", keepalive: false });
    // In any other mode, Node's `fetch` keeps its own send of the body.
    if (request.redirect === "error") Object.assign(prepared, { redirect: "error", window: null });
  }
  return { url, init: prepared, digest: digest.finish() };
}

export async function release({ init: { body } }: Prepared): Promise<void> {
  if (body instanceof Spool) await body.release();
}

/** Also recognizes the `Request` of the undici package, which is not the global class. */
export function isRequest(input: FetchInput): input is Request {
  return typeof input === "object" && "method" in input;
}

export function methodOf(input: FetchInput, init?: RequestInit): string {
  return (init?.method ?? (isRequest(input) ? input.method : "GET")).toUpperCase();
}

/** Returns whether a request is neither a read nor a preview. */
export function isWrite(input: FetchInput, init?: RequestInit): boolean {
  if (READS.includes(methodOf(input, init))) return false;
  return headersOf(input, init).get("Ringfence-Preview") !== "true";
}

export function isMcp(input: FetchInput, init?: RequestInit): boolean {
  const headers = headersOf(input, init);
  return headers.has("MCP-Protocol-Version") || headers.has("Mcp-Session-Id");
}

export function headersOf(input: FetchInput, init?: RequestInit): Headers {
  if (init?.headers instanceof Headers) return init.headers;
  return new Headers(init?.headers ?? (isRequest(input) ? [...input.headers] : []));
}

/** Returns the request's idempotency key without its quotes. */
export function keyOf({ init }: Prepared): string | undefined {
  const header = init.headers.get("Idempotency-Key") ?? undefined;
  return header?.startsWith('"') ? ((parseJson(header) as string | undefined) ?? header) : header;
}

/** Names a request in a message. Its query can hold a credential. */
export function labelOf({ url, init }: Prepared): string {
  return `${init.method} ${parseUrl(url).pathname}`;
}

function isInMemory(body: unknown): boolean {
  return typeof body === "string" || types.isArrayBuffer(body) || ArrayBuffer.isView(body);
}

async function* digested(body: AsyncIterable<unknown>, digest: RequestDigest, signal?: AbortSignal) {
  for await (const chunk of body) {
    signal?.throwIfAborted();
    if (!types.isUint8Array(chunk))
      throw new TypeError("each chunk of a request's body must be a Uint8Array");
    digest.update(chunk);
    yield chunk;
  }
}

/** Converts another implementation's request, which the global `Request` would take for a URL. */
function adopt(request: Request, init?: RequestInit): Request {
  const { url, method, headers, redirect } = request;
  const body = init?.body == null ? request.body : null;
  return new Request(url, { method, headers: [...headers], body, redirect, duplex: "half" });
}
