/** The request body of a guarded route. */
import { Readable } from "node:stream";
import { type RequestHeaders, header } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";
import { parseForm } from "./form.js";
import { parseJson } from "./json.js";

export const DEFAULT_MAX_BODY_BYTES = 1024 * 1024;
const FORM = "application/x-www-form-urlencoded";
const CONSUMED =
  "other middleware has consumed the body; register it after the guarded routes, or pass a `RouteTable` " +
  "endpoint its result as `{ parsed: value }`";

/** The route options that concern the request body. */
export interface BodyOptions {
  /** Accepts any media type. The request's body is then a `Buffer`, and the command is its type and digest. */
  rawBody?: boolean;
  /** Accepts a URL-encoded form instead of JSON. A field is a string, or an array if it is repeated. */
  form?: boolean;
  /** The size limit of the body. Default: 1 MiB. */
  maxBodyBytes?: number;
}

/** A request body: its bytes, a stream such as an `IncomingMessage`, or the result of the framework's parser. */
export type RequestBody = Uint8Array | AsyncIterable<Uint8Array> | { parsed: unknown } | null | undefined;

/** Returns the body as JSON or form data, `null` if it is empty, or a `Buffer` for `rawBody`. */
export async function readBody(
  body: RequestBody,
  contentType: string | undefined,
  options: BodyOptions,
  isDeclared = false,
): Promise<unknown> {
  checkSource(body);
  if (body && "parsed" in body) {
    if (body.parsed === undefined || options.rawBody) throw new TypeError(CONSUMED);
    checkMediaType(contentType, options);
    return body.parsed;
  }
  const bytes = await readBytes(body, options);
  if (bytes.length === 0 && isDeclared) throw new TypeError(CONSUMED);
  if (options.rawBody) return bytes;
  if (bytes.length === 0) return options.form ? {} : null;
  checkMediaType(contentType, options);
  return options.form ? parseForm(bytes) : parseJson(bytes);
}

/** Returns whether the headers prove that the body is not empty. */
export function declaresBody(headers: RequestHeaders): boolean {
  return Number(header(headers, "Content-Length")) > 0 && !header(headers, "Content-Encoding");
}

/** Rejects a body of which the guard would see nothing, or only a part. */
function checkSource(body: unknown): void {
  if (body == null || ArrayBuffer.isView(body)) return;
  if (typeof body === "object" && Symbol.asyncIterator in body) {
    // `isDisturbed` is also true for a Node stream that the caller has aborted.
    const wasRead = "readableDidRead" in body ? body.readableDidRead : Readable.isDisturbed(body as Readable);
    if (wasRead) throw new TypeError(CONSUMED);
  } else if (typeof body !== "object" || Object.keys(body).join() !== "parsed") {
    throw new TypeError(
      "`body` must be bytes, an unread stream, or a parser's result as `{ parsed: value }`",
    );
  }
}

export async function readBytes(
  body: Exclude<RequestBody, { parsed: unknown }>,
  { maxBodyBytes = DEFAULT_MAX_BODY_BYTES }: BodyOptions,
): Promise<Buffer> {
  if (body instanceof Uint8Array && body.length <= maxBodyBytes) return Buffer.from(body);
  const chunks: Uint8Array[] = [];
  let size = 0;
  const source = !body ? [] : ArrayBuffer.isView(body) ? [body] : body;
  // The loop outlives a rejection: leaving it would close the connection before the error is sent.
  await new Promise<void>((resolve, reject) => {
    const read = async () => {
      for await (const chunk of source) {
        const fitted = size <= maxBodyBytes;
        size += chunk.length;
        if (size <= maxBodyBytes) chunks.push(Buffer.from(chunk));
        else if (fitted) reject(bodyTooLarge(maxBodyBytes));
      }
    };
    read().then(resolve, () => reject(incompleteBody()));
  });
  return Buffer.concat(chunks);
}

export function bodyTooLarge(limit: number): Rejection {
  return new Rejection("body_too_large", `the body exceeds ${limit} bytes; send a smaller one`);
}

export function incompleteBody(): Rejection {
  return new Rejection("malformed_json", "the body is incomplete or wrongly encoded; send it again");
}

function checkMediaType(contentType: string | undefined, { form }: BodyOptions): void {
  const type = contentType?.split(";")[0]?.trim().toLowerCase() ?? "";
  if (form ? type === FORM : /^application\/([^/\s]+\+)?json$/.test(type)) return;
  const [kind, expected] = form ? ["a URL-encoded form", FORM] : ["JSON", "application/json"];
  throw new Rejection(
    "unsupported_media_type",
    `the body is not ${kind}; send \`Content-Type: ${expected}\``,
  );
}
