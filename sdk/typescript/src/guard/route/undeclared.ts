/** Agents' writes to the routes that are not guarded. */
import { debugGuard } from "../common/diagnostics.js";
import { type RequestHeaders, header } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";
import { type Accounts, isAgentRead } from "./accounts.js";
import { pathOf, templateOf } from "./route.js";

const ENTRY = /^([A-Z]+) (?=\/)((?:\/(?:\{\w+\}|[^\s/{}*?#]*))*(?:\/\{\*\w+\})?)$/;
export const NOT_SERVED =
  "undeclared routes are closed to agents only in the application of `guardRoutes`; pass the one that you " +
  "serve, and add the routes of others with `under`";

/** The requests that have reached an endpoint. An `unchecked` one did not seem to be an agent's. */
const passages = new WeakMap<object, "unchecked" | "admitted">();

/** A method, and a path template with parameters in braces. */
export interface RoutePattern {
  method: string;
  path: string;
}

export interface RequestHead {
  method?: string;
  url?: string;
  headers: RequestHeaders;
}

export class UndeclaredRoutes {
  readonly #listed: RoutePattern[];
  /** The writes that have passed because they had not authenticated as an agent. */
  readonly #passed = new WeakMap<object, RequestHead>();

  constructor(
    entries: string[],
    private readonly accounts: Accounts,
  ) {
    if (!Array.isArray(entries)) throw new TypeError('`unguarded` must be an array, such as ["POST /login"]');
    this.#listed = entries.map(parseEntry);
  }

  /** Returns whether an agent's request is rejected unless a guarded route serves it. */
  needsGuard(head: RequestHead): boolean {
    return isWrite(head.method ?? "") && !this.isListed(head);
  }

  isListed({ method = "", url = "" }: RequestHead): boolean {
    return this.#listed.some((route) => matchesRoute(route, method, pathOf(url)));
  }

  /** Returns whether a request that may not have authenticated yet has shown itself to be an agent's. */
  isAgent(headers: RequestHeaders, request: unknown): boolean {
    return isAgentRead(headers) || Boolean(this.accounts.ofRead(request));
  }

  /** Returns the rejection, if any, for a request that no guarded route serves. */
  check(head: RequestHead, request: unknown): Rejection | undefined {
    const { method = "", url = "", headers } = head;
    if (!isWrite(method) || passages.get(request as object) === "admitted") return undefined;

    const path = pathOf(url);
    if (this.isListed(head)) return refusePreview(headers);
    if (!this.accounts.isKnownAgent(headers, request)) {
      if (request && typeof request === "object") this.#passed.set(request, head);
      return undefined;
    }

    debugGuard("rejected an agent's write to the undeclared route %s %s", method, path);
    if (hasPassedEndpoint(request as object)) {
      return new Rejection(
        "forbidden",
        `the request has passed the endpoint ${path} before it authenticated as an agent; send \`Ringfence-Read: true\`, ` +
          "and ask the service's owner to authenticate before the endpoint",
        { field: "route" },
      );
    }
    return new Rejection(
      "forbidden",
      `${method} ${path} is not guarded, so agents cannot write to it; the service's owner must guard the ` +
        "route or list it in `unguarded`",
      { field: "route" },
    );
  }

  /** Throws if a request that has passed has since authenticated as an agent, as it can inside its handler. */
  checkAgain(request: object): void {
    const head = this.#passed.get(request);
    const rejection = head && this.check(head, request);
    if (rejection) throw rejection;
  }
}

export function notePassage(request: object, passage: "unchecked" | "admitted"): void {
  passages.set(request, passage);
}

export function hasPassedEndpoint(request: object): boolean {
  return passages.has(request);
}

/** Returns the rejection of a preview, which an unguarded handler would execute. */
export function refusePreview(headers: RequestHeaders): Rejection | undefined {
  if ((header(headers, "Ringfence-Preview") ?? "false") === "false") return undefined;
  return new Rejection(
    "invalid_precondition",
    "this route does not support `Ringfence-Preview`; the request was not executed",
  );
}

export function isWrite(method: string): boolean {
  return method !== "GET" && method !== "HEAD" && method !== "OPTIONS";
}

export function matchesRoute(route: RoutePattern, method: string, path: string): boolean {
  if (route.method !== method) return false;
  const [expected, sent] = [route.path.split("/"), path.split("/")];
  if (sent.length > expected.length && !expected.at(-1)?.startsWith("{*")) return false;
  return expected.every((segment, index) =>
    segment.startsWith("{") ? sent[index] : segment === sent[index],
  );
}

function parseEntry(entry: string): RoutePattern {
  // The application's routes spell a parameter as `:name`, so an entry may too.
  const [, method, path] = ENTRY.exec(String(entry).replace(/\/[:*]\w+/g, templateOf)) ?? [];
  if (method && path) return { method, path };
  throw new TypeError(
    `\`unguarded\` has the invalid entry ${JSON.stringify(entry)}; use a method and a path, such as "POST /hooks/{name}"`,
  );
}
