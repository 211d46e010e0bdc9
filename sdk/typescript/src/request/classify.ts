/** Applies the function of `read`, which tells the queries of an endpoint from its mutations. */
import { types } from "node:util";
import { warnOnce } from "../common/errors.js";
import { type FetchInput, headersOf, isRequest, methodOf, type Prepared } from "./prepare.js";

/** A request that has not been sent, as the function of `read` gets it. */
export interface OutgoingRequest {
  /** The method, in upper case. */
  method: string;
  /** The URL, with its query. */
  url: string;
  /** The caller's headers. */
  headers: Headers;
  /** The body as text, which is empty if there is none. */
  body: string;
}

export type ReadTest = (request: OutgoingRequest) => boolean;

/** Returns `undefined` if the body must be awaited. */
export function outgoingOf(input: FetchInput, init?: RequestInit): OutgoingRequest | undefined {
  const body = init?.body ?? (isRequest(input) ? input.body : null) ?? "";
  if (typeof body !== "string") return undefined;
  const url = isRequest(input) ? input.url : String(input);
  return { method: methodOf(input, init), url, headers: new Headers(headersOf(input, init)), body };
}

/** A body that has gone to a temporary file is that of a write. */
export function isPreparedRead(test: ReadTest, { url, init }: Prepared): boolean {
  if (!types.isArrayBuffer(init.body)) return false;
  return isRead(test, outgoingOf(url, { ...init, body: Buffer.from(init.body).toString() })!);
}

/** If a failure left the request unsent, a step that catches it would finish without its write. */
export function isRead(test: ReadTest, request: OutgoingRequest): boolean {
  try {
    const result: unknown = test(request);
    if (typeof result === "boolean") return result;
    throw new TypeError(`its result has the type ${typeof result}`);
  } catch (error) {
    warnOnce(
      "the function of `read` has failed, so its request is a write; let it return true or false",
      error,
    );
    return false;
  }
}
