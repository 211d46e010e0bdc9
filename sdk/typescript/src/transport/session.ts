import { ApiError, ConfigurationError, InvalidRequest, RingfenceError } from "../common/errors.js";
import { checkDuration } from "../common/time.js";
import { Call, type Reply } from "./call.js";
import { closedError, type Nodes } from "./nodes.js";
import type { TokenSource } from "./settings.js";
import { quoteKey, toJson } from "./wire.js";

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/** The options of every call. */
export interface CallOptions {
  /** Stops the call, which then throws the signal's reason. A write may still take effect. */
  signal?: AbortSignal;
  /** Time for the call, including retries. Default: the client's. */
  timeoutMs?: number;
}

export interface SendOptions extends CallOptions {
  body?: unknown;
  key?: string;
  readOnly?: boolean;
  /** Bypasses the connection limit. */
  urgent?: boolean;
  /** The value of the `Prefer` header. */
  prefer?: string;
  /** How long the node may hold the request. */
  waitMs?: number;
}

/** A credential on shared connections. */
export class Session {
  /** If set, a new token is used only with this cluster. */
  cluster?: string;
  #token?: string;

  constructor(
    readonly nodes: Nodes,
    token?: string,
    private readonly source?: TokenSource,
  ) {
    this.#token = token;
  }

  get token(): string | undefined {
    return this.#token;
  }

  /** Returns whether both have one token or one source, from which only one may have reloaded yet. */
  hasCredentialOf(other: Session): boolean {
    return (
      this.#token === other.token || (this.source !== undefined && this.source.name === other.source?.name)
    );
  }

  /**
   * Returns whether `error` rejects the token `sent`, and another one has taken its place.
   *
   * A token is replaced only after its rejection, because a half-written one looks like any other.
   */
  async replaceToken(error: unknown, sent: string | undefined): Promise<boolean> {
    if (!(error instanceof ApiError) || error.status !== 401) return false;
    if (this.#token !== sent) return true;
    try {
      const token = this.source?.read() ?? sent;
      if (token !== sent && (await this.#isSameCluster())) this.#token = token;
    } catch (cause) {
      // The rejection remains the caller's error, because it says whether the request is in doubt.
      if (!(cause instanceof RingfenceError)) throw cause;
    }
    return this.#token !== sent;
  }

  async #isSameCluster(): Promise<boolean> {
    if (!this.cluster) return true;
    const { body } = await new Session(this.nodes).send<{ cluster: string }>("GET", "/.well-known/jwks.json");
    return body.cluster === this.cluster;
  }

  headers(path: string): Record<string, string> {
    if (this.#token) return { authorization: `Bearer ${this.#token}` };
    if (!path.startsWith("/v1/")) return {};
    throw new ConfigurationError(
      "no credential specified; pass `token`, or set RINGFENCE_TOKEN or RINGFENCE_DIR",
    );
  }

  async send<T>(method: string, path: string, options: SendOptions = {}): Promise<Reply<T>> {
    if (this.nodes.closed) throw closedError();
    if (!/^\/[!-~]*$/.test(path))
      throw new InvalidRequest("invalid_field", `the path ${path} must start with / and be percent-encoded`);
    // undici's rejection of a method would look like a broken connection, and so like an unknown outcome.
    if (!METHODS.includes(method))
      throw new InvalidRequest("invalid_field", `the method is ${method}; use one of ${METHODS.join(", ")}`);
    const { key, signal, readOnly = method === "GET", urgent = false } = options;
    const timeoutMs = checkDuration("timeoutMs", options.timeoutMs ?? this.nodes.timeoutMs);
    const waitMs = checkDuration("waitMs", options.waitMs ?? 0);
    const body = options.body === undefined ? undefined : toJson(options.body);
    const headers = this.headers(path);
    if (body !== undefined) headers["content-type"] = "application/json";
    if (key !== undefined) headers["idempotency-key"] = quoteKey(key);
    const prefer = [options.prefer, this.nodes.compactGrants && "compact-grant"].filter(Boolean);
    if (prefer.length > 0) headers.prefer = prefer.join(", ");
    const request = { method, path, headers, body, key, readOnly, urgent, timeoutMs, waitMs, signal };

    const sent = this.#token;
    try {
      return await Call.send<T>(this.nodes, request);
    } catch (error) {
      if (!(await this.replaceToken(error, sent))) throw error;
      const refreshed = { ...headers, ...this.headers(path) };
      return Call.send<T>(this.nodes, {
        ...request,
        headers: refreshed,
        inDoubt: (error as ApiError).inDoubt,
      });
    }
  }
}
