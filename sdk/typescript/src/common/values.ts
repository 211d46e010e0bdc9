/**
 * The JSON form of commands and results.
 *
 * JSON values stand for themselves. Any other type becomes `{"$ringfence": TYPE, "value": …}`.
 */
import { types } from "node:util";
import { InvalidRequest, messageOf } from "./errors.js";
import { canonicalJson } from "./fingerprint.js";
import { builtInType, className, hasMethods, isOpaque } from "./opaque.js";

const TAG = "$ringfence";
/** The cluster's limit. */
const MAX_DEPTH = 64;

const TYPED_ARRAYS = [
  ...[Int8Array, Uint8Array, Uint8ClampedArray, Int16Array, Uint16Array, Int32Array, Uint32Array],
  ...[Float32Array, Float64Array, BigInt64Array, BigUint64Array],
];

const tagged = (type: string, value: unknown) => ({ [TAG]: type, value });
const base64 = ({ buffer, byteOffset, byteLength }: ArrayBufferView) =>
  Buffer.from(buffer, byteOffset, byteLength).toString("base64");
const bytes = (text: string) => new Uint8Array(Buffer.from(text, "base64")).buffer;

const DECODERS = new Map<unknown, (value: never) => unknown>([
  ["undefined", () => undefined],
  ["Number", Number],
  ["BigInt", BigInt],
  ["Date", (text: string | null) => new Date(text ?? NaN)],
  ["URL", (text: string) => new URL(text)],
  ["URLSearchParams", (text: string) => new URLSearchParams(text)],
  ["RegExp", ([source, flags]: [string, string]) => new RegExp(source, flags)],
  ["Map", (entries: [unknown, unknown][]) => new Map(entries)],
  ["Set", (items: unknown[]) => new Set(items)],
  ["Object", (entries: [string, unknown][]) => Object.fromEntries(entries)],
  ["Buffer", (text: string) => Buffer.from(text, "base64")],
  ["ArrayBuffer", bytes],
  ["DataView", (text: string) => new DataView(bytes(text))],
  ...TYPED_ARRAYS.map(
    (type: new (buffer: ArrayBuffer) => unknown) =>
      [type.name, (text: string) => new type(bytes(text))] as const,
  ),
]);

/**
 * Returns a copy of the command in which different values differ, or throws `InvalidRequest`.
 *
 * `name` is what the caller calls the value. Dates, buffers and typed arrays keep the form that `JSON.stringify`
 * gives them, because that is the form in which a target receives them.
 */
export function encodeCommand(value: unknown, name: string): unknown {
  try {
    const command = new CommandEncoder().encode(value, name);
    canonicalJson(command);
    return command;
  } catch (cause) {
    throw new InvalidRequest(
      "invalid_field",
      `cannot tell this call from another: ${messageOf(cause)}; ` +
        "use the `command` option to return the JSON values that determine the effect",
      { cause },
    );
  }
}

/** Returns whether a value still has the command that {@link encodeCommand} returned for it. */
export function hasCommand(value: unknown, command: unknown): boolean {
  try {
    return canonicalJson(encodeCommand(value, "input")) === canonicalJson(command);
  } catch {
    return false;
  }
}

/** Returns the JSON of a result, and the paths whose methods it omits. Throws if it would omit data. */
export function encodeResult(value: unknown): { body: unknown; simplified: string[] } {
  const encoder = new ResultEncoder();
  return { body: encoder.encode(value, "result"), simplified: encoder.simplified };
}

/** Reverses {@link encodeResult}. Plain JSON, as a person or another SDK records it, is returned as it is. */
export function decodeResult(body: unknown): unknown {
  if (typeof body !== "object" || body === null) return body;
  if (Array.isArray(body)) return body.map(decodeResult);
  const members = Object.fromEntries(Object.entries(body).map(([name, each]) => [name, decodeResult(each)]));
  const decoder = DECODERS.get(members[TAG]);
  return decoder ? decoder(members.value as never) : members;
}

abstract class Encoder {
  readonly #ancestors = new Set<unknown>();

  /** Encodes a type on which commands and results differ. Returns `undefined` for any other. */
  protected abstract special(value: unknown, path: string): unknown;

  /** Returns whether to leave out a property. */
  protected abstract omits(value: unknown, path: string): boolean;

  /** Called for an object that is encoded as its data, without its class. */
  protected flatten?(value: object, path: string): void;

  encode(input: unknown, path: string): unknown {
    const value: unknown = types.isBoxedPrimitive(input) ? (input as object).valueOf() : input;
    const special = this.special(value, path);
    if (special !== undefined) return special;
    if (typeof value === "bigint") return tagged("BigInt", String(value));
    if (typeof value === "function" || typeof value === "symbol")
      throw new TypeError(`${path} is a ${typeof value}`);
    if (typeof value !== "object" || value === null) return value;
    if (this.#ancestors.has(value)) throw new TypeError(`${path} is a circular reference`);
    if (this.#ancestors.size >= MAX_DEPTH) throw new TypeError(`${path} has over ${MAX_DEPTH} levels`);
    this.#ancestors.add(value);
    const encoded = this.#object(value, path);
    this.#ancestors.delete(value);
    return encoded;
  }

  #object(value: object, path: string): unknown {
    if ("toJSON" in value && typeof value.toJSON === "function") {
      this.flatten?.(value, path);
      const json = (value as { toJSON(): unknown }).toJSON();
      if (json !== value) return this.encode(json, path);
    }
    const items = (list: Iterable<unknown>) =>
      Array.from(list, (item, index) => this.encode(item, `${path}[${index}]`));
    if (Array.isArray(value)) return items(value);
    if (types.isMap(value)) return tagged("Map", items(value));
    if (types.isSet(value)) return tagged("Set", items(value));
    if (types.isRegExp(value)) return tagged("RegExp", [value.source, value.flags]);
    if (types.isArrayBuffer(value)) return tagged("ArrayBuffer", base64(new Uint8Array(value)));
    if (types.isDataView(value)) return tagged("DataView", base64(value));
    if (builtInType(value) === "URLSearchParams")
      return tagged("URLSearchParams", (value as URLSearchParams).toString());
    if (isOpaque(value))
      throw new TypeError(`${path} (${className(value)}) has state that is not in its public fields`);
    this.flatten?.(value, path);
    const members = Object.entries(value)
      .filter(([name, member]) => !this.omits(member, `${path}.${name}`))
      .map(([name, member]) => [name, this.encode(member, `${path}.${name}`)] as const);
    return Object.hasOwn(value, TAG) ? tagged("Object", members) : Object.fromEntries(members);
  }
}

class CommandEncoder extends Encoder {
  protected special(value: unknown, path: string): unknown {
    if (typeof value === "number" && !isExact(value))
      throw new TypeError(`${path} is ${value}, which JSON cannot hold exactly`);
    if (types.isDate(value) && Number.isNaN(value.getTime()))
      throw new TypeError(`${path} is an invalid Date`);
    return value === undefined ? null : undefined;
  }

  protected omits(value: unknown): boolean {
    return value === undefined;
  }
}

class ResultEncoder extends Encoder {
  readonly simplified: string[] = [];

  protected special(value: unknown): unknown {
    if (value === undefined) return tagged("undefined", null);
    if (typeof value === "number" && !isExact(value)) return tagged("Number", String(value));
    if (types.isDate(value)) return tagged("Date", value.toJSON());
    if (Buffer.isBuffer(value)) return tagged("Buffer", base64(value));
    const type = builtInType(value);
    if (types.isTypedArray(value) && DECODERS.has(type)) return tagged(type, base64(value));
    return type === "URL" ? tagged("URL", (value as URL).href) : undefined;
  }

  protected omits(value: unknown, path: string): boolean {
    if (typeof value === "function") this.simplified.push(path);
    return value === undefined || typeof value === "function";
  }

  protected override flatten(value: object, path: string): void {
    if (hasMethods(value)) this.simplified.push(`${path} (${className(value)})`);
  }
}

function isExact(value: number): boolean {
  return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
}
