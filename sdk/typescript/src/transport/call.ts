import { fromProblem, messageOf, OutcomeUnknown, Unavailable } from "../common/errors.js";
import { backoffMs, now, timerMs } from "../common/time.js";
import type { Problem } from "../common/types.js";
import { Send, NotSent } from "./send.js";
import type { Nodes } from "./nodes.js";
import { isCertificateRejected } from "./tls.js";
import { isTransient, parseJson, parseProblem, locate } from "./wire.js";

/** A healthy node responds within this time. */
const MAX_SEND_MS = 5000;
const MIN_SEND_MS = 50;
const MAX_CONCURRENT_SENDS = 5;
const PROBE_INTERVAL_MS = 5000;
const PROBE_TIMEOUT_MS = 2000;

export interface PreparedRequest {
  method: string;
  path: string;
  headers: Record<string, string>;
  body?: string;
  key?: string;
  readOnly: boolean;
  /** Whether an earlier call with this request may have taken effect. */
  inDoubt?: boolean;
  urgent: boolean;
  timeoutMs: number;
  waitMs: number;
  signal?: AbortSignal;
}

export interface Reply<T> {
  body: T;
  /** The time of the send that got this response. */
  sentAt: number;
}

/** The cause of a failure after a response that is not the cluster's, such as a proxy's. */
export class ForeignResponse extends Error {
  constructor(readonly status: number) {
    super(`HTTP ${status}, which is not a ringfence response`);
  }
}

/**
 * Sends the identical request to one node after another, until a response arrives or the time is up.
 *
 * Earlier sends stay in flight, so a slow response still counts. A request that may have taken effect is
 * never reported as failed.
 */
export class Call<T> {
  readonly #inFlight = new Set<Send>();
  readonly #deadline: number;
  #newest?: Send;
  #timer?: NodeJS.Timeout;
  #failures = 0;
  #unanswered = false;
  #lastProblem?: Problem;
  #lastFailure = "no response in time";
  /** Kept apart, so that a node that is merely down does not hide it. */
  #tlsFailure?: string;

  static send<T>(nodes: Nodes, request: PreparedRequest): Promise<Reply<T>> {
    return new Promise((resolve, reject) => {
      request.signal?.throwIfAborted();
      new Call(nodes, request, resolve, reject).#start();
    });
  }

  private constructor(
    private readonly nodes: Nodes,
    private readonly request: PreparedRequest,
    private readonly resolve: (reply: Reply<T>) => void,
    private readonly reject: (error: unknown) => void,
  ) {
    this.#deadline = now() + request.timeoutMs + request.waitMs;
    this.#unanswered = request.inDoubt ?? false;
    request.signal?.addEventListener("abort", this.#onAbort);
  }

  readonly #onAbort = () => this.#fail(this.request.signal?.reason);

  #start(): void {
    const send = (this.#newest = new Send(this.nodes.preferred));
    this.#inFlight.add(send);
    void this.#exchange(send);
    if (this.request.waitMs > 0) return this.#probeLater(send);
    const share = (this.#deadline - send.sentAt) / 4;
    this.#schedule(Math.min(Math.max(share, MIN_SEND_MS), MAX_SEND_MS), () => {
      this.nodes.avoid(send.node);
      const [oldest] = this.#inFlight;
      if (oldest && this.#inFlight.size >= MAX_CONCURRENT_SENDS) this.#abandon(oldest);
      this.#start();
    });
  }

  /** Runs `action` after a delay, or gives up at the deadline if that comes first. */
  #schedule(delayMs: number, action: () => void): void {
    clearTimeout(this.#timer);
    const left = this.#deadline - now();
    const fire = () => (delayMs >= left || now() >= this.#deadline ? this.#giveUp() : action());
    this.#timer = setTimeout(fire, timerMs(Math.min(delayMs, left)));
  }

  /** A frozen node keeps its connections open, so a long poll needs health checks. */
  #probeLater(send: Send): void {
    this.#schedule(PROBE_INTERVAL_MS, () => void this.#probe(send));
  }

  async #probe(send: Send): Promise<void> {
    try {
      const { body } = await this.nodes.unlimited.request({
        ...locate(this.nodes.url(send.node), "/healthz"),
        method: "GET",
        signal: AbortSignal.timeout(PROBE_TIMEOUT_MS),
      });
      await body.dump();
      if (this.#inFlight.has(send)) this.#probeLater(send);
    } catch {
      if (!this.#inFlight.has(send)) return;
      this.#abandon(send);
      this.#retry(send, "no response to a health check");
    }
  }

  #dispatch(send: Send): void {
    const [{ method, headers, body, urgent, waitMs }, { nodes }] = [this.request, this];
    const isPooled = !urgent && waitMs === 0;
    // The response to a GET can be long enough to delay other calls, or too long for a frame.
    if (isPooled && method !== "GET" && nodes.multiplexer(send.node).dispatch(this.request, send)) return;

    const { origin, path } = locate(nodes.url(send.node), this.request.path);
    (isPooled ? nodes.pooled : nodes.unlimited).dispatch({ origin, path, method, headers, body }, send);
  }

  async #exchange(send: Send): Promise<void> {
    try {
      const { status, text } = await send.start(() => this.#dispatch(send));
      if (this.#inFlight.delete(send)) this.#onResponse(send, status, text);
    } catch (error) {
      if (!this.#inFlight.delete(send)) return;
      this.#unanswered ||= !(error instanceof NotSent || isCertificateRejected(error));
      const url = this.nodes.url(send.node);
      const cause = this.nodes.tls.report(url, error);
      if (cause) this.#tlsFailure = `${url}: ${cause}`;
      this.#retry(send, cause ?? messageOf(error));
    }
  }

  #onResponse(send: Send, status: number, text: string): void {
    if (status < 300) {
      const body = text === "" && status > 200 ? null : parseJson(text);
      if (body === undefined) return this.#onForeignResponse(send, status);
      this.nodes.preferred = send.node;
      this.#stop();
      return this.resolve({ body: body as T, sentAt: send.sentAt });
    }
    const problem = parseProblem(text);
    if (!problem) return this.#onForeignResponse(send, status);
    this.#unanswered ||= status >= 500 && problem.applied !== "no";
    if (isTransient(problem)) {
      this.#lastProblem = problem;
      // A waiter fails over immediately, to keep its queue position.
      const throttled = status === 429 || (problem.error === "overloaded" && this.request.waitMs === 0);
      return this.#retry(send, problem.detail, throttled ? (problem.retry_after_ms ?? 0) : 0);
    }
    if (status >= 500) this.nodes.avoid(send.node);
    this.#fail(fromProblem(problem, { inDoubt: this.#inDoubt, key: this.request.key }));
  }

  #onForeignResponse(send: Send, status: number): void {
    // A proxy may have forwarded the request, but a 404 means that nothing served it.
    this.#unanswered ||= status !== 404;
    const cause = new ForeignResponse(status);
    this.#retry(send, cause.message);
    if (status < 502 || status > 504) this.#giveUp(cause);
  }

  #retry(send: Send, failure: string, delayMs = 0): void {
    this.#lastFailure = `${this.nodes.url(send.node)}: ${failure}`;
    this.nodes.avoid(send.node);
    if (this.nodes.closed) return this.#giveUp();
    if (send !== this.#newest) return;
    const rounds = Math.floor(this.#failures++ / this.nodes.urls.length);
    this.#schedule(Math.max(delayMs, backoffMs(rounds)), () => this.#start());
  }

  get #inDoubt(): boolean {
    return !this.request.readOnly && (this.#unanswered || this.#inFlight.size > 0);
  }

  #giveUp(cause?: ForeignResponse): void {
    const { method, path, key } = this.request;
    const failures = new Set([this.#tlsFailure ?? this.#lastFailure, this.#lastFailure]);
    const what = `${method} ${path} (${[...failures].join("; ")})`;
    if (this.#inDoubt) {
      const next = key ? "retry with the same idempotency key" : "retry it";
      this.#fail(new OutcomeUnknown(`the outcome of ${what} is unknown; ${next}`, { key }));
    } else if (this.#lastProblem) {
      this.#fail(fromProblem(this.#lastProblem));
    } else {
      this.#fail(
        new Unavailable("unavailable", `no node served ${what}; check the URLs and the cluster`, { cause }),
      );
    }
  }

  #abandon(send: Send): void {
    this.#unanswered = true;
    this.#inFlight.delete(send);
    send.abort();
  }

  #fail(error: unknown): void {
    this.#stop();
    this.reject(error);
  }

  #stop(): void {
    clearTimeout(this.#timer);
    this.request.signal?.removeEventListener("abort", this.#onAbort);
    for (const send of this.#inFlight) this.#abandon(send);
  }
}
