/**
 * The headers that a handler reads, although its route does not declare them. All guards share the lists in
 * sdk/vectors/headers.json.
 *
 * The fingerprint is fixed before the handler runs, and cannot have every header: a proxy may add one that differs in
 * each request. So a stored response has a digest of the headers that were read, which a retry must match. An approver
 * must see them, so the process also adds them to the route's later commands.
 */
import { sha256 } from "../../common/hash.js";
import type { UndeclaredHeaders } from "../write/identity.js";
import type { GuardRequest } from "./request.js";

const words = (text: string) => text.trim().split(/\s+/);

export const NAMES = words(`
  amzn-trace-id apikey b3 baggage cache-control cdn-loop cloud-trace-context connection cookie
  correlation-id csrftoken date dnt expect forwarded host idempotency-key keep-alive origin pragma
  priority proxy-authorization real-ip referer request-id request-start sentry-trace session-id sid
  te trace-id traceparent tracestate transfer-encoding true-client-ip user-agent via`);
export const PREFIXES = words(`
  accept amz-cf- arr- azure- b3- cf- cloudfront- content- datadog- envoy- fly- forwarded- if-
  ringfence- sec- vercel- want-ringfence-`);
export const PURPOSES = words(`
  access admin api app auth bearer client csrf id internal private secret service session user xsrf`);
export const KINDS = words(`
  auth authentication authorization jwt key password secret session signature token`);

/** Returns whether a header describes the caller, the send or the message, so that a retry may change it. */
export function mayVary(header: string): boolean {
  const name = header.replace(/^x-/, "");
  if (NAMES.includes(name) || PREFIXES.some((prefix) => name.startsWith(prefix))) return true;
  const purposes = name.split("-");
  const isCredential = KINDS.includes(purposes.pop()!) && purposes.every((word) => PURPOSES.includes(word));
  return isCredential || name.endsWith("-api-key");
}

export class HeaderReads implements UndeclaredHeaders {
  readonly #declared: Set<string>;
  /** A copy, because the handler may change the request's. */
  readonly #headers: Map<string, string>;
  /** This includes absent headers, because a retry that adds one is another command. */
  readonly #read = new Set<string>();

  constructor(
    private readonly request: GuardRequest,
    { commandHeaders = [], ignore = [] }: { commandHeaders?: string[]; ignore?: string[] },
    /** The names that the route's handler has read in this process. It gains those of this request. */
    private readonly known: Set<string>,
  ) {
    const declared = Object.keys(request.declared?.headers ?? {});
    this.#declared = new Set([...commandHeaders, ...ignore, ...declared].map((name) => name.toLowerCase()));
    const sent = Object.entries(request.headers).filter(([name]) => this.#isUndeclared(name));
    this.#headers = new Map(sent.flatMap(([name, value]) => (value === undefined ? [] : [[name, String(value)]])));
  }

  get sent(): ReadonlyMap<string, string> {
    return this.#headers;
  }

  knownNames(): string[] {
    return [...this.#headers.keys()].filter((name) => this.known.has(name));
  }

  summary(): string | undefined {
    return this.#read.size > 0 ? this.#summaryOf([...this.#read].sort()) : undefined;
  }

  matches(summary: string): boolean {
    const names = summary.split(" ").slice(1);
    return names.length === 0 || this.#summaryOf(names) === summary;
  }

  /** Builds the command. It is taken to cover each header that the route's `command` function reads. */
  account<Result>(build: () => Promise<Result>): Promise<Result> {
    if (this.#headers.size === 0) return build();
    return this.#watch(build, (name) => {
      if (this.#headers.delete(name)) this.#declared.add(name);
    });
  }

  /** Runs the handler. `onRead` gets the name of each undeclared header that it reads and the request has. */
  observe<Result>(handler: () => Promise<Result>, onRead: (name: string) => void): Promise<Result> {
    return this.#watch(handler, (name) => {
      this.#read.add(name);
      if (!this.#headers.has(name)) return;
      this.known.add(name);
      onRead(name);
    });
  }

  /** This also excludes HTTP/2's pseudo-headers, and members such as `toString`. */
  #isUndeclared(name: string): boolean {
    return /^[a-z0-9_.-]+$/.test(name) && !this.#declared.has(name) && !mayVary(name);
  }

  #summaryOf(names: string[]): string {
    const values = names.map((name) => this.#headers.get(name) ?? null);
    return [sha256(JSON.stringify(values)), ...names].join(" ");
  }

  async #watch<Result>(work: () => Promise<Result>, onRead: (name: string) => void): Promise<Result> {
    const { headers, watchHeaders } = this.request;
    const names = [...this.#headers.keys()];
    const note = (name: string) => {
      if (this.#isUndeclared(name)) onRead(name);
    };
    const stop = watchHeaders?.(names, note) ?? watchMembers(headers, names, note);
    try {
      return await work();
    } finally {
      stop();
    }
  }
}

/** Reports the reads of these members, and of absent ones. The object keeps its identity, so it cannot be a proxy. */
export function watchMembers(object: object, names: string[], note: (name: string) => void): () => void {
  const values = new Map(Object.entries(object).filter(([name]) => names.includes(name)));
  for (const name of values.keys()) {
    const get = (): unknown => (note(name), values.get(name));
    Reflect.defineProperty(object, name, { get, set: (next: unknown) => values.set(name, next) });
  }

  const prototype = Reflect.getPrototypeOf(object);
  const inherited = prototype ?? (Object.create(null) as object);
  const isInherited = (name: string | symbol) => {
    const isFound = name in inherited;
    if (!isFound && typeof name === "string") note(name);
    return isFound;
  };
  const absent = new Proxy(inherited, {
    has: (_, name) => isInherited(name),
    get: (_, name, receiver): unknown => (isInherited(name) ? Reflect.get(inherited, name, receiver) : undefined),
  });
  Reflect.setPrototypeOf(object, absent);

  return () => {
    Reflect.setPrototypeOf(object, prototype);
    for (const [name, value] of values) {
      if (Object.hasOwn(object, name)) Reflect.defineProperty(object, name, { value: value as unknown, writable: true });
    }
  };
}
