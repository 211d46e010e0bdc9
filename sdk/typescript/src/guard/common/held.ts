/** Responses that a handler writes in its framework's own way. They must not leave before the commit. */
import type { OutgoingHttpHeaders, ServerResponse } from "node:http";
import type { Readable } from "node:stream";
import {
  type GuardResponse,
  type HandlerResult,
  type WriteResult,
  asResult,
  splitHeaders,
} from "./response.js";

const MAX_RETURN_MS = 5000;
const NO_RETURN = "the handler has responded but not returned; the response is sent only after it returns";
export const PASSED_ON =
  "the handler called `next()` without an error, and later handlers would run outside the transaction; " +
  "guard the handler that responds";

/** A handler has done what only the guard forbids, so the failure is not the handler's own. */
export class HandlerMisuse extends TypeError {}

type HeaderValues = Record<string, OutgoingHttpHeaders[string]>;

/** The changes that a handler made to the framework's response object. */
export interface Staged {
  status: number | undefined;
  headers: [string, string][];
  /** Set if the handler has sent the response. Its first response counts, as it would without the guard. */
  sent?: { status: number; body: unknown };
}

/** Sends a response of the guard. It keeps the headers that are already set, unless it has the same ones. */
export function sendResponse(res: ServerResponse, { status, headers, body }: GuardResponse): void {
  for (const [name] of headers) if (name !== "set-cookie") res.removeHeader(name);
  for (const [name, value] of headers) res.appendHeader(name, value);
  res.statusCode = status;
  res.end(body);
}

/** Combines a handler's return value with its changes. An error status in either fails the write. */
export function merge(returned: HandlerResult | undefined, staged: Staged): WriteResult {
  const { headers, sent } = staged;
  const status = sent && sent.status >= 400 ? sent.status : staged.status;
  const result = asResult(returned === undefined && (sent || (status ?? 0) >= 400) ? {} : returned!);
  const set = splitHeaders(headers);
  const given = Object.entries(result.headers ?? {}).map(([name, value]) => [name.toLowerCase(), value]);
  const hasFailed = (status ?? 0) >= 400;
  const isSent = sent && (hasFailed || (result.status ?? 0) < 400);
  // Express derives an ETag from the body, which is not the resource's version.
  if (set.headers?.etag?.startsWith("W/")) delete set.headers.etag;
  return {
    version: result.version,
    changed: result.changed,
    status: hasFailed ? status : isSent ? sent.status : (result.status ?? status),
    body: isSent ? sent.body : result.body,
    headers: { ...set.headers, ...(Object.fromEntries(given) as object) },
    cookies: [...new Set([...(set.cookies ?? []), ...(result.cookies ?? [])])],
  };
}

/** Returns the header values that were added or changed. */
export function addedHeaders(before: HeaderValues, after: HeaderValues): [string, string][] {
  const valuesOf = (value: HeaderValues[string]) => [value ?? []].flat().map(String);
  return Object.entries(after).flatMap(([name, value]) => {
    if (value === before[name]) return [];
    const [old, current] = [valuesOf(before[name]), valuesOf(value)];
    const added = current.filter((item) => !old.includes(item));
    return (name === "set-cookie" || added.length === 0 ? added : current).map((item): [string, string] => [
      name,
      item,
    ]);
  });
}

/** Replaces methods of one object, and returns the function that restores them. */
export function override(target: object, members: Record<string, unknown>): () => void {
  const originals = Object.keys(members).map(
    (name) => [name, Object.getOwnPropertyDescriptor(target, name)] as const,
  );
  for (const [name, value] of Object.entries(members)) {
    Object.defineProperty(target, name, { value, configurable: true, writable: true });
  }
  return () => {
    for (const [name, original] of originals) {
      if (original) Object.defineProperty(target, name, original);
      else Reflect.deleteProperty(target, name);
    }
  };
}

/** Holds a `node:http` response from the start of a handler until the guard's own response is ready. */
export class HeldResponse {
  #release: (() => void) | undefined;

  constructor(private readonly res: ServerResponse) {}

  async run(handler: () => unknown): Promise<WriteResult> {
    this.release();
    const { res } = this;
    const [status, headers] = [res.statusCode, res.getHeaders()];
    for (const [name, value] of Object.entries(headers)) if (Array.isArray(value)) headers[name] = [...value];
    const chunks: Buffer[] = [];
    let sent: Staged["sent"];
    let timer: NodeJS.Timeout | undefined;
    const { promise: failed, reject: fail } = Promise.withResolvers<never>();
    const write = (...parameters: unknown[]) => {
      const [chunk, encoding] = parameters.filter((parameter) => typeof parameter !== "function");
      if (chunk != null && !sent) chunks.push(Buffer.from(chunk as string, encoding as BufferEncoding));
      const callback = parameters.at(-1);
      if (typeof callback === "function") process.nextTick(callback);
      return true;
    };
    const end = (...parameters: unknown[]) => {
      write(...parameters);
      sent ??= { status: res.statusCode, body: chunks.length > 0 ? Buffer.concat(chunks) : undefined };
      // A handler that waits until its response is finished would hold the transaction forever.
      timer ??= setTimeout(() => fail(new HandlerMisuse(NO_RETURN)), MAX_RETURN_MS);
      return res;
    };
    const restore = override(res, { write, end, writeHead: this.#writeHead, flushHeaders: () => undefined });

    const onPipe = (source: Readable) => {
      process.nextTick(() => source.unpipe(res));
      res.once("close", () => source.destroy());
      fail(new HandlerMisuse("the handler piped a stream into the response; return it as `body` instead"));
    };
    res.on("pipe", onPipe);
    this.#release = () => {
      restore();
      clearTimeout(timer);
      res.off("pipe", onPipe);
      if (res.headersSent) return;
      res.statusCode = status;
      for (const name of res.getHeaderNames()) if (!(name in headers)) res.removeHeader(name);
      for (const [name, value] of Object.entries(headers)) {
        if (res.getHeader(name) !== value) res.setHeader(name, value!);
      }
    };

    const returned = await Promise.race([failed, (async () => await handler())()]);
    if (chunks.length > 0 && !sent)
      throw new HandlerMisuse("the handler did not end its response; call `end`");
    return merge(returned === res ? undefined : (returned as HandlerResult), {
      status: res.statusCode === status ? undefined : res.statusCode,
      headers: addedHeaders(headers, res.getHeaders()),
      sent,
    });
  }

  /** Makes the response usable again, as it was before the handler ran. */
  release(): void {
    this.#release?.();
    this.#release = undefined;
  }

  readonly #writeHead = (status: number, ...rest: unknown[]): ServerResponse => {
    this.res.statusCode = status;
    const given = rest.find((parameter) => typeof parameter === "object") ?? {};
    if (Array.isArray(given)) {
      const flat = given.flat() as string[];
      for (let index = 0; index < flat.length; index += 2)
        this.res.appendHeader(flat[index]!, flat[index + 1]!);
    } else {
      for (const [name, value] of Object.entries(given)) this.res.setHeader(name, value as string);
    }
    return this.res;
  };
}
