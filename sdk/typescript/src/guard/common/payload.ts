/** Conversion of a response body to bytes. */
import { Readable } from "node:stream";
import type { ReadableStream } from "node:stream/web";

const MAX_STREAM_BYTES = 16 * 1024 * 1024;
/** The write holds its locks while the stream is read. */
const MAX_STREAM_MS = 5000;
/** `JSON.stringify` would send these as `{}` or as nothing. */
const NOT_JSON = /^(Map|Set|Promise|Response|FormData|URLSearchParams|Generator|\w*Function|Symbol)$/;

/** Returns whether a body is sent as it is, and not as JSON. */
export function isBinary(body: unknown): boolean {
  return ArrayBuffer.isView(body) || /^(ArrayBuffer|Blob|File)$/.test(tagOf(body)) || isStream(body);
}

export async function encodeBody(body: unknown): Promise<Buffer> {
  const tag = tagOf(body);
  // A copy, because the handler may reuse its buffer.
  if (ArrayBuffer.isView(body))
    return Buffer.from(new Uint8Array(body.buffer, body.byteOffset, body.byteLength));
  if (tag === "ArrayBuffer") return encodeBody(new Uint8Array(body as ArrayBuffer));
  if (tag === "Blob" || tag === "File") return encodeBody((body as Blob).stream());
  if (isStream(body)) return drain(body);
  if (NOT_JSON.test(tag))
    throw new TypeError(`the response body is a ${tag}; return JSON, bytes or a stream`);
  return Buffer.from(JSON.stringify(body) ?? "");
}

async function drain(source: AsyncIterable<unknown>): Promise<Buffer> {
  const stream = "getReader" in source ? Readable.fromWeb(source as ReadableStream) : Readable.from(source);
  const exceeded = new RangeError(
    `the response stream exceeds ${MAX_STREAM_BYTES} bytes or ${MAX_STREAM_MS} ms; serve it from a GET route`,
  );
  const chunks: Buffer[] = [];
  const collect = async () => {
    let size = 0;
    for await (const chunk of stream as AsyncIterable<string | Uint8Array>) {
      size += Buffer.byteLength(chunk);
      if (size > MAX_STREAM_BYTES) throw exceeded;
      chunks.push(Buffer.from(chunk));
    }
  };
  let timer;
  // Destroying a stream does not interrupt a generator that is waiting, so the timer has to win a race.
  const timeout = new Promise((_, reject) => (timer = setTimeout(reject, MAX_STREAM_MS, exceeded)));
  try {
    await Promise.race([collect(), timeout]);
    return Buffer.concat(chunks);
  } finally {
    clearTimeout(timer);
    stream.destroy();
    if (source instanceof Readable) source.destroy();
  }
}

function isStream(body: unknown): body is AsyncIterable<unknown> {
  return typeof body === "object" && body !== null && Symbol.asyncIterator in body;
}

function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
