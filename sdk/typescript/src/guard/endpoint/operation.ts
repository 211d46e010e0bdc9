/** The declaration of an endpoint, which is one path that serves many operations. */
import type { RequestHeaders } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";
import type { GuardResponse } from "../common/response.js";
import type { WriteRouteOptions } from "../route/route.js";

/** The options of a route that do not apply to an operation, or have another form there. */
export const ROUTE_ONLY = [
  "resource",
  "command",
  "query",
  "unlisted",
  "escape",
  "textKeys",
  "rawBody",
  "form",
  "maxBodyBytes",
  "transaction",
] as const;

/** The arguments of an operation, as the agent has sent them. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- Only the application's schema knows their types.
export type OperationArguments = any;

/** The options that a write shares with a protected route. Their functions get the write's arguments. */
export type OperationOptions = Omit<
  WriteRouteOptions<OperationArguments, unknown>,
  (typeof ROUTE_ONLY)[number]
>;

/** An agent's request to an endpoint. */
export interface OperationRequest {
  /** The method, in uppercase. */
  method: string;
  /** The path and query string as they were sent. */
  url: string;
  /** The headers, with lowercase names. */
  headers: RequestHeaders;
  /** The parsed JSON, or `null` if the body is empty. */
  body: unknown;
}

/** An operation that changes protected tables. */
export interface WriteOperation extends OperationOptions {
  /** The operation's name, which is part of its command. */
  name: string;
  /** The resource's name, which the guard converts with `resourceId`. Default: `PREFIX/@NAME`. */
  resource?: string;
  /** The arguments, which must have everything in the body that determines the effect. Default: the body. */
  command?: unknown;
  /** Further JSON that a retry and an approval must match, such as the fields to return. */
  selection?: unknown;
  /** Returns whether a response has a credential that its members' names do not show. It is then not stored. */
  hasCredential?: (response: GuardResponse) => boolean;
  /** Returns the body with which a stored response is replayed to this request. */
  replay?: (response: GuardResponse) => Buffer;
}

/** A read, which cannot change a protected row, an operation that agents may use without any check, or a write. */
export type Operation = { read: true } | { unguarded: true } | WriteOperation;

/** The functions that understand an endpoint's protocol. `Context` is the framework's request. */
export interface Protocol<Context = unknown> {
  /** Returns the operation of an agent's request. Without one, the agent gets 403. It may throw a `Rejection`. */
  operation: (
    request: OperationRequest,
    req: Context,
  ) => Operation | undefined | Promise<Operation | undefined>;
  /**
   * Returns whether a write has failed although its status is below 400. If nothing has committed, the write is then
   * rolled back, and the agent gets the response with status 422.
   */
  failed?: (response: GuardResponse) => boolean;
  /** @internal The writes to publish, by name, if all are known. */
  writes?: Map<string, OperationOptions>;
}

/**
 * The options of an endpoint. `Context` is the framework's request.
 *
 * A response is not stored if it selects a credential under any alias, or has one in a tool's JSON text. The agent gets
 * a write's response only after the commit, so the handler cannot ask it for input. A response that has begun must end
 * within 30 s.
 */
export interface EndpointOptions<Context> extends Protocol<Context> {
  /** The start of the resource of each write that names none, as `shop` in `shop/@createOrder`. */
  prefix: string;
  /** The size limit of an agent's request body. Default: 1 MiB. */
  maxBodyBytes?: number;
}

/** @internal */
export function unknownOperation(description: string): Rejection {
  return new Rejection(
    "forbidden",
    `${description} is not declared, so agents cannot use it; the service's owner must add it to the endpoint's operations`,
    { field: "operation" },
  );
}

/** @internal */
export function writeByGet(name: string): Rejection {
  return new Rejection("forbidden", `\`${name}\` can write, so a GET cannot call it; send a POST`, {
    field: "operation",
  });
}

/** @internal Anything but the exact form of the others is taken for a write, whose validation then reports the mistake. */
export function isWriteOperation<Write extends object>(
  operation: Exclude<Operation, WriteOperation> | Write,
): operation is Write {
  const [first, second] = Object.entries(operation);
  return !(first && !second && ["read", "unguarded"].includes(first[0]) && first[1] === true);
}
