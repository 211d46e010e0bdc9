/** A request as a framework's adapter passes it to the guard. */
import type { ServerResponse } from "node:http";
import type { RequestHeaders } from "../common/headers.js";
import type { RequestBody } from "./body.js";

/** The parts of an HTTP request that the guard needs. */
export interface GuardRequest {
  /** The path and query string as they were sent. */
  url: string;
  /** The headers, with lowercase names. */
  headers: RequestHeaders;
  /** The decoded path parameters. A wildcard is an array of its segments. */
  params?: Record<string, string | string[] | undefined>;
  /** @internal Path parameters that the framework leaves out of `params`. */
  hiddenParams?: [name: string, value: string][];
  /** @internal Passes the validation errors that `command` throws to the application's error handling. */
  rethrowsInvalid?: boolean;
  /** @internal Whether the adapter would route a lookup of this write to its guard. */
  hasLookups?: boolean;
  /**
   * The unread body, `{ parsed: value }` after a body parser, or a function that returns either. The function is
   * called once the headers have been verified.
   */
  body?: RequestBody | (() => Promise<RequestBody>);
  /** @internal The command of an endpoint's operation, which takes the place of the body. */
  command?: { operation: string; arguments: unknown; selection: unknown };
  /** Receives the decoded body, so that an adapter can store it on the framework's request. */
  onBody?: (body: unknown) => void;
  /** The object through which a `command` function reads the query parameters, if the framework has one. */
  query?: object;
  /** Inputs that the route declares with the framework's own validation. They become part of the command. */
  declared?: { headers?: object; cookies?: object; query?: string[] };
  /** @internal Reports the reads of these headers, and of absent ones, until its result is called. Default: those from `headers`. */
  watchHeaders?: (names: string[], note: (name: string) => void) => () => void;
  /** The response, if the handler can reach it. Output of the handler is then held back until the commit. */
  response?: ServerResponse;
}
