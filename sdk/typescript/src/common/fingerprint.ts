/** Fingerprints, which identify a command identically in the cluster and in every SDK. */
import { sha256 } from "./hash.js";
import { types } from "node:util";
import { className, isOpaque } from "./opaque.js";

const MAX_DEPTH = 128;

/** A command that has no exact JSON representation. */
export class CommandError extends TypeError {
  override name = "CommandError";

  constructor(
    readonly code: "inexact_number" | "malformed_json" | "invalid_field",
    message: string,
  ) {
    super(message);
  }
}

/** The inputs of a fingerprint. */
export interface CommandIdentity {
  tenant: string;
  resource: string;
  action: string;
  command: unknown;
}

/** Returns `sha256:` and 64 hex digits. Throws a {@link CommandError} as {@link canonicalJson} does. */
export function fingerprint({ tenant, resource, action, command }: CommandIdentity): string {
  const text = canonicalJson({ tenant, resource, action, command: command ?? null });
  return `sha256:${sha256(`ringfence/fingerprint/1\n${text}`)}`;
}

/**
 * Serializes a value according to RFC 8785.
 *
 * Like `JSON.stringify`, it calls `toJSON` and omits `undefined` members. Unlike it, it throws a
 * {@link CommandError} for values such as `NaN`, a `Map` or an object with private fields, with which different
 * commands would hash alike.
 */
export function canonicalJson(value: unknown): string {
  return serialize(value, 0);
}

function serialize(input: unknown, depth: number): string {
  if (depth > MAX_DEPTH) {
    throw new CommandError(
      "malformed_json",
      `the command is circular or has over ${MAX_DEPTH} levels; flatten it`,
    );
  }
  if (types.isDate(input) && Number.isNaN(input.getTime()))
    throw new CommandError("invalid_field", "the command contains an invalid Date; use only JSON values");
  const value = hasToJson(input) ? input.toJSON() : input;
  if (Array.isArray(value)) {
    return `[${Array.from(value, (item) => serialize(item ?? null, depth + 1)).join(",")}]`;
  }
  if (Object.prototype.toString.call(value) !== "[object Object]") return serializeScalar(value);
  if (isOpaque(value as object)) {
    throw new CommandError(
      "invalid_field",
      `the command contains an instance of ${className(value as object)} with hidden state; use only JSON values`,
    );
  }
  const members = Object.entries(value as object)
    .filter(([, member]) => member !== undefined)
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([name, member]) => `${serializeScalar(name)}:${serialize(member, depth + 1)}`);
  return `{${members.join(",")}}`;
}

function serializeScalar(value: unknown): string {
  if (
    typeof value === "bigint" ||
    (typeof value === "number" && !(Math.abs(value) <= Number.MAX_SAFE_INTEGER))
  ) {
    throw new CommandError(
      "inexact_number",
      "the command has a BigInt, NaN or a number beyond ±(2^53−1); use a string",
    );
  }
  if (typeof value === "string" && /\p{Surrogate}/u.test(value)) {
    throw new CommandError("malformed_json", "the command has an unpaired surrogate; use valid Unicode");
  }
  if (value === null || ["string", "number", "boolean"].includes(typeof value)) return JSON.stringify(value);
  throw new CommandError(
    "invalid_field",
    `the command contains ${Object.prototype.toString.call(value)}; use only JSON values`,
  );
}

function hasToJson(value: unknown): value is { toJSON(): unknown } {
  return typeof (value as { toJSON?: unknown } | null | undefined)?.toJSON === "function";
}
