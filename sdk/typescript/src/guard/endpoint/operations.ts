/** The table from which the functions of a protocol take a named operation. */
import { Rejection } from "../common/rejection.js";
import {
  type Operation,
  type OperationArguments,
  type OperationOptions,
  isWriteOperation,
  unknownOperation,
} from "./operation.js";

/** A write in a table of operations. */
export interface ListedWrite extends OperationOptions {
  /** Returns the resource's name for the arguments. Default: `PREFIX/@NAME`. */
  resource?: (args: OperationArguments) => string | undefined;
}

/** The operations that agents may use, by name. A string is the action of a write. */
export type Operations = Record<string, string | ListedWrite | { read: true } | { unguarded: true }>;

export class OperationTable {
  readonly writes = new Map<string, OperationOptions>();
  readonly #entries = new Map<string, Exclude<Operations[string], string>>();

  /** `noun` is the protocol's word for an operation. */
  constructor(
    operations: Operations,
    private readonly noun: string,
  ) {
    for (const [name, given] of Object.entries(operations)) {
      const entry = typeof given === "string" ? { action: given } : given;
      this.#entries.set(name, entry);
      if (!isWriteOperation<ListedWrite>(entry)) continue;

      const { resource, ...options } = entry;
      if (resource !== undefined && typeof resource !== "function")
        throw new TypeError(
          `the \`resource\` of \`${name}\` is not a function; derive it from the arguments`,
        );
      this.writes.set(name, options);
    }
  }

  find(name: string, args: unknown): Operation {
    const entry = this.#entries.get(name);
    if (!entry) throw unknownOperation(`the ${this.noun} \`${name.slice(0, 128)}\``);
    if (!isWriteOperation<ListedWrite>(entry)) return entry;

    try {
      return { ...entry, name, command: args, resource: entry.resource?.(args) };
    } catch (error) {
      if (error instanceof Rejection) throw error;
      // The application has not validated the arguments yet.
      throw invalid(
        "arguments",
        `the arguments of \`${name}\` do not name its resource; send all that it requires`,
      );
    }
  }
}

/** A batch has one idempotency key and one approval, so it cannot have a write. */
export function readBatch(requests: unknown[], operationOf: (request: unknown) => Operation): Operation {
  if (requests.every((request) => "read" in operationOf(request))) return { read: true };
  throw invalid("body", "the batch has an operation that can write; send it in a request of its own");
}

export function invalid(field: string, detail: string): Rejection {
  return new Rejection("invalid_field", detail, { field });
}

export function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Another member could make the server execute something else than the guard has checked. */
export function allowOnly(names: Iterable<string>, allowed: string[], advice = "remove it"): void {
  const field = [...names].find((name) => !allowed.includes(name));
  if (field === undefined) return;
  throw new Rejection("unknown_field", `the guard cannot check a request with \`${field}\`; ${advice}`, {
    field,
  });
}
