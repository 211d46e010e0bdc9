/**
 * The headers that a handler reads, although they are not part of its command. All guards share the lists in
 * sdk/vectors/headers.json.
 */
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

/** Returns whether a header describes the caller, the attempt or the message, so that a retry may change it. */
export function mayVary(header: string): boolean {
  const name = header.replace(/^x-/, "");
  if (NAMES.includes(name) || PREFIXES.some((prefix) => name.startsWith(prefix))) return true;
  const purposes = name.split("-");
  const isCredential = KINDS.includes(purposes.pop()!) && purposes.every((word) => PURPOSES.includes(word));
  return isCredential || name.endsWith("-api-key");
}

export class HeaderReads {
  #names: string[];
  #error: Error | undefined;

  constructor(
    private readonly request: GuardRequest,
    { commandHeaders = [], ignore = [] }: { commandHeaders?: string[]; ignore?: string[] },
  ) {
    const declared = Object.keys(request.declared?.headers ?? {});
    const accounted = [...commandHeaders, ...ignore, ...declared].map((name) => name.toLowerCase());
    // HTTP/2's pseudo-headers start with a colon.
    this.#names = Object.keys(request.headers).filter(
      (name) => !(name.startsWith(":") || accounted.includes(name) || mayVary(name)),
    );
  }

  /** Builds the command. It is taken to cover each header that the route's `command` function reads. */
  account<Result>(build: () => Promise<Result>): Promise<Result> {
    return this.#watch(build, (name) => (this.#names = this.#names.filter((other) => other !== name)));
  }

  /**
   * Runs the handler, and fails if it reads any other header that could change its effect. An error at the read could
   * end the process from a callback, so only a handler whose work cannot be rolled back `stopsAtRead`.
   */
  async forbid<Result>(handler: () => Promise<Result>, stopsAtRead: boolean): Promise<Result> {
    const result = await this.#watch(handler, (name) => {
      this.#error ??= new TypeError(
        `the handler reads the header \`${name}\`, which a retry or an approved write could change; list it in ` +
          "`commandHeaders`, or in `ignore` if it has no effect",
      );
      if (stopsAtRead) throw this.#error;
    });
    this.check();
    return result;
  }

  /** Throws if the handler has read such a header so far. */
  check(): void {
    if (this.#error) throw this.#error;
  }

  async #watch<Result>(work: () => Promise<Result>, note: (name: string) => void): Promise<Result> {
    if (this.#names.length === 0) return work();
    const { headers, watchHeaders } = this.request;
    const stop = watchHeaders?.(this.#names, note) ?? watchMembers(headers, this.#names, note);
    try {
      return await work();
    } finally {
      stop();
    }
  }
}

/** Accessors are used because the object keeps its identity. */
export function watchMembers(object: object, names: string[], note: (name: string) => void): () => void {
  const values = new Map(Object.entries(object).filter(([name]) => names.includes(name)));
  for (const name of values.keys()) {
    const get = (): unknown => (note(name), values.get(name));
    Reflect.defineProperty(object, name, { get, set: (next: unknown) => values.set(name, next) });
  }
  return () => {
    for (const [name, value] of values) {
      if (Object.hasOwn(object, name)) Reflect.defineProperty(object, name, { value: value as unknown, writable: true });
    }
  };
}
