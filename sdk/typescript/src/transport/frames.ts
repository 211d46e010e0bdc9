/** The bytes of the node's frame protocol, which `crates/protocol/src/frames.rs` defines. */

const LENGTH_BYTES = 4;
const MAX_REQUEST_BYTES = 64 << 10;
const MAX_RESPONSE_BYTES = 64 << 20;
/** A node closes the connection if it cannot parse a path, which would fail the other calls too. */
const PLAIN_PATH = /^[\w!%&'()*+,./:=?~-]+$/;
const [REQUEST, RESPONSE, GIVE_UP, PING, PONG] = [0, 1, 2, 3, 4];

/** The first bytes of a connection. Only a node replies with a pong. */
export const GREETING = Buffer.concat([Buffer.from("ringfence frames 1\r\n"), frameOf(varint(PING))]);
export const GREETING_REPLY = frameOf(varint(PONG));

/** Everything but the body is ASCII. */
export interface RequestParts {
  method: string;
  path: string;
  headers: Record<string, string>;
  body?: string;
}

export interface ResponseFrame {
  call: number;
  status: number;
  /** Whether the node is shutting down, so that later requests need another connection. */
  isLast: boolean;
  body: Buffer;
}

/** Returns `undefined` if the request does not suit a frame. */
export function requestFrame(
  call: number,
  { method, path, headers, body }: RequestParts,
): Buffer | undefined {
  if (!PLAIN_PATH.test(path)) return undefined;

  const names = Object.keys(headers);
  let head = varint(REQUEST) + varint(call) + sized(method) + sized(path) + varint(names.length);
  for (const name of names) head += sized(name) + sized(headers[name]!);

  const frame = frameOf(head, body);
  return frame.length - LENGTH_BYTES <= MAX_REQUEST_BYTES ? frame : undefined;
}

export function giveUpFrame(call: number): Buffer {
  return frameOf(varint(GIVE_UP) + varint(call));
}

/** Each character of `head` is one byte. */
function frameOf(head: string, body = ""): Buffer {
  const length = head.length + Buffer.byteLength(body);
  const frame = Buffer.allocUnsafe(LENGTH_BYTES + length);
  frame.writeUInt32LE(length);
  frame.write(head, LENGTH_BYTES, "latin1");
  frame.write(body, LENGTH_BYTES + head.length);
  return frame;
}

function varint(value: number): string {
  return value < 0x80
    ? String.fromCharCode(value)
    : String.fromCharCode((value & 0x7f) | 0x80) + varint(value >>> 7);
}

function sized(text: string): string {
  return varint(text.length) + text;
}

/** Splits the bytes from a node into responses. */
export class ResponseParser {
  #chunks: Buffer[] = [];
  #bytes = 0;
  /** The chunks of a large frame are joined only once, when it is complete. */
  #neededBytes = LENGTH_BYTES;

  /** Returns the responses that `chunk` completes. Throws if one is malformed. */
  push(chunk: Buffer): ResponseFrame[] {
    this.#chunks.push(chunk);
    this.#bytes += chunk.length;
    if (this.#bytes < this.#neededBytes) return [];

    const responses = [];
    let rest = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks);
    while (rest.length >= (this.#neededBytes = frameBytes(rest))) {
      responses.push(parseResponse(new Cursor(rest.subarray(LENGTH_BYTES, this.#neededBytes))));
      rest = rest.subarray(this.#neededBytes);
    }
    this.#chunks = rest.length > 0 ? [rest] : [];
    this.#bytes = rest.length;
    return responses;
  }
}

/** Returns the size of the first frame with its prefix, as far as that is known. */
function frameBytes(bytes: Buffer): number {
  const length = bytes.length < LENGTH_BYTES ? 0 : bytes.readUInt32LE();
  if (length > MAX_RESPONSE_BYTES) throw malformed();
  return LENGTH_BYTES + length;
}

function parseResponse(cursor: Cursor): ResponseFrame {
  if (cursor.varint() !== RESPONSE) throw malformed();
  const [call, status] = [cursor.varint(), cursor.varint()];

  let isLast = false;
  for (let fields = cursor.varint(); fields > 0; fields--) {
    if (cursor.skipText("connection")) isLast = true;
    cursor.skipText();
  }
  return { call, status, isLast, body: cursor.rest() };
}

class Cursor {
  #at = 0;

  constructor(private readonly bytes: Buffer) {}

  varint(): number {
    const byte = this.bytes[this.#at++];
    if (byte === undefined) throw malformed();
    return byte < 0x80 ? byte : (byte & 0x7f) + 0x80 * this.varint();
  }

  /** Returns whether the skipped text is `expected`. */
  skipText(expected?: string): boolean {
    const length = this.varint();
    this.#at += length;
    if (this.#at > this.bytes.length) throw malformed();
    return (
      length === expected?.length && this.bytes.toString("latin1", this.#at - length, this.#at) === expected
    );
  }

  rest(): Buffer {
    return this.bytes.subarray(this.#at);
  }
}

function malformed(): Error {
  return new Error("the node has sent a malformed frame");
}
