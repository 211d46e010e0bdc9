/** The responses that guards and operations have stored for a job's writes. */
import { Forbidden, Gone, NotFound } from "../common/errors.js";
import type { HistoryEntry, Operation } from "../common/types.js";
import type { Recorder } from "./recorder.js";

const WITHOUT_BODY = [204, 205, 304];

/** The form in which a gateway stores a response. */
interface Stored {
  headers?: Record<string, string | string[]>;
  text?: string;
  base64?: string;
}

/** A guard keeps its own headers even of a response that it does not store. */
interface StoredWrite {
  response?: Response;
  headers?: Iterable<[string, string]>;
}

/** Returns the responses that are still available for writes that are done, by entry number. */
export async function storedResponses(
  recorder: Recorder,
  entries: HistoryEntry[],
): Promise<Map<number, Response | undefined>> {
  const writes = await storedWrites(recorder, entries);
  return new Map([...writes].flatMap(([number, { response }]) => (response ? [[number, response]] : [])));
}

export async function storedWrites(
  { lease, routing }: Recorder,
  entries: HistoryEntry[],
): Promise<Map<number, StoredWrite>> {
  const writes = new Map<number, StoredWrite>();
  for (const batch of routing.batches(entries)) {
    const found = await routing.find(batch, true);
    for (const { number, key } of batch) {
      const { status, headers, body } = found?.records.get(key) ?? {};
      const response =
        status && body != null ? build(status, headers ?? [], Buffer.from(body, "base64")) : undefined;
      writes.set(number, { response, headers: headers ?? [] });
    }
  }

  for (const { number, operation } of entries) {
    try {
      if (!operation) continue;
      const response = responseOf(await lease.run.getOperation(operation));
      writes.set(number, { response, headers: response?.headers });
    } catch (error) {
      if (![NotFound, Gone, Forbidden].some((type) => error instanceof type)) throw error;
    }
  }
  return writes;
}

/** Returns a copy whose body stays readable, whatever the caller does with the original. */
export async function copyOf(response: Response): Promise<Response> {
  const body = await response
    .clone()
    .arrayBuffer()
    .catch(() => new ArrayBuffer(0));
  return build(response.status, [...response.headers], Buffer.from(body));
}

function responseOf({ result }: Operation): Response | undefined {
  const { headers = {}, text, base64 } = (result?.body ?? {}) as Stored;
  const body = text ?? base64;
  if (!result?.status || typeof body !== "string") return undefined;

  const pairs = Object.entries(headers).flatMap(([name, values]) =>
    [values].flat().map((value): [string, string] => [name, value]),
  );
  return build(result.status, pairs, Buffer.from(body, body === text ? "utf8" : "base64"));
}

function build(status: number, headers: [string, string][], body: Buffer): Response {
  return new Response(WITHOUT_BODY.includes(status) ? null : body, { status, headers });
}
