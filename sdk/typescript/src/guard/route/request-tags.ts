/**
 * The tag of a request's statements. The server gives each request one, and an adapter then supplies the framework's
 * request, from which the option `agent` tells an agent. A WebSocket's messages have the tag of its handshake.
 */
import { Server as HttpServer, type IncomingMessage, type ServerResponse } from "node:http";
import { Server as HttpsServer } from "node:https";
import type { Duplex } from "node:stream";
import type { Pool } from "pg";
import { configureBluebird } from "../database/bluebird.js";
import type { CommitCount } from "../database/commit-count.js";
import { isUnguardedChange } from "../database/database.js";
import { type Tag, patchDrivers, withTag } from "../database/tags.js";
import { patchPrisma } from "../database/prisma.js";
import { explainFailure } from "./failed-reads.js";
import { type RequestHead, type UndeclaredRoutes, isWrite } from "./undeclared.js";

type Emit = (this: unknown, event: string | symbol, ...parameters: unknown[]) => boolean;

/** A WebSocket can send any number. */
const MAX_STATEMENTS = 1000;

const byRequest = new WeakMap<object, RequestTag>();
/** The open guards of the process. */
const guards = new Set<UndeclaredRoutes>();
/** The pools of the guards that have not seen a request yet. */
const starting = new Set<Pool>();
let areServersPatched = false;

export class RequestTag implements Tag {
  /** The tagged statements, which show whether a direct read has read every table of its resource. */
  readonly statements = new Set<string>();
  /** The framework's request for each guard that serves it. */
  readonly #claims = new Map<UndeclaredRoutes, unknown>();
  #commits: CommitCount | undefined;
  #handler: Tag | undefined;
  #isAgent = false;
  #hasEnded = false;
  #hasRejectedChange = false;

  private constructor(
    private readonly head: RequestHead,
    private readonly raw: object,
    private readonly response: ServerResponse | undefined,
  ) {}

  /** `raw` is the server's request. Without a `response`, the tag lasts until `end`. */
  static of(raw: object, { method, url, headers }: RequestHead, response?: ServerResponse): RequestTag {
    // An application can load a driver between its guard's start and its first request.
    for (const pool of starting) patchLibraries(pool);
    starting.clear();

    if (!byRequest.has(raw)) byRequest.set(raw, new RequestTag({ method, url, headers }, raw, response));
    return byRequest.get(raw)!;
  }

  /** Returns the tag of a server's or a framework's request. */
  static find(request: unknown): RequestTag | undefined {
    return byRequest.get(request as object);
  }

  claim(guard: UndeclaredRoutes, request: object): this {
    this.#claims.set(guard, request);
    byRequest.set(request, this);
    return this;
  }

  /** Work that follows the response is not the handler's. */
  get commits(): CommitCount | undefined {
    return this.response?.writableEnded ? undefined : this.#commits;
  }

  set commits(count: CommitCount | undefined) {
    this.#commits = count;
  }

  /** Makes this stand for the tag of an admitted handler. */
  delegate(handler: Tag | undefined): void {
    if (handler !== this) this.#handler = handler;
  }

  /** A server can end the response at once when its caller leaves, and let the handler run on. */
  outlastDisconnection(): void {
    const { response } = this;
    const keep = () => void (response!.writableEnded || this.delegate({ isSet: () => true }));
    if (response?.destroyed) keep();
    else response?.prependOnceListener("close", keep);
  }

  readonly end = (): void => {
    this.#hasEnded = true;
  };

  readonly onError = (error: unknown): void => {
    if (this.#handler) return this.#handler.onError?.(error);
    // An agent takes the rejection of a write as proof that nothing has happened, which is not known here.
    if (this.#hasRejectedChange || !isUnguardedChange(error) || isWrite(this.head.method ?? "")) return;
    this.#hasRejectedChange = true;
    if (this.response) explainFailure(this.response, this.head);
  };

  onStatement(text: string): void {
    this.#handler?.onStatement?.(text);
    if (this.statements.size < MAX_STATEMENTS) this.statements.add(text);
  }

  isSet(): boolean {
    if (this.#handler) return this.#handler.isSet();
    if (this.#hasEnded || this.response?.writableEnded) return false;
    const claims =
      this.#claims.size > 0 ? [...this.#claims] : [...guards].map((each) => [each, this.raw] as const);
    if (claims.some(([guard]) => guard.isListed(this.head))) return false;

    // The function `agent` may send a statement itself.
    const isAgent = () => claims.some(([guard, request]) => guard.isAgent(this.head.headers, request));
    return (this.#isAgent ||= withTag(undefined, isAgent));
  }
}

/** Tags the statements of agents' requests from now on. Returns the function that ends this for one guard. */
export function tagRequests(guard: UndeclaredRoutes, pool: Pool): () => void {
  if (!areServersPatched) for (const { prototype } of [HttpServer, HttpsServer]) patchServer(prototype);
  areServersPatched = true;

  patchLibraries(pool);
  starting.add(pool);
  guards.add(guard);
  return () => void guards.delete(guard);
}

function patchLibraries(pool: Pool): void {
  patchDrivers(pool);
  patchPrisma();
  configureBluebird();
}

/** A library such as `ws` takes an upgrade from the server itself, so no framework sees it. */
function patchServer(server: object): void {
  const prototype = server as { emit: Emit };
  const { emit } = prototype;
  prototype.emit = function (event, ...parameters) {
    const dispatch = () => emit.call(this, event, ...parameters);
    if ((event !== "request" && event !== "upgrade") || guards.size === 0) return dispatch();

    const [request, output] = parameters as [IncomingMessage, unknown];
    const tag = RequestTag.of(request, request, event === "request" ? (output as ServerResponse) : undefined);
    if (event === "upgrade") tagEvents(output as Duplex, tag);
    return withTag(tag, dispatch);
  };
}

/** The tag outlasts the socket, because the work on a last message can end after it. */
function tagEvents(socket: { emit: Emit }, tag: Tag): void {
  const { emit } = socket;
  socket.emit = (...call) => withTag(tag, () => emit.apply(socket, call));
}
