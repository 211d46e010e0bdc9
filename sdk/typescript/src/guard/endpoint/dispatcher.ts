/** Serves the agents of one endpoint. Each write becomes a declaration of a protected route. */
import { resourceId } from "../../common/names.js";
import { header } from "../common/headers.js";
import { checkNames, checkRange } from "../common/options.js";
import { Rejection } from "../common/rejection.js";
import { type GuardResponse, type HandlerResult, encodeRejection } from "../common/response.js";
import { activeTag } from "../database/tags.js";
import { isRead } from "../protection/caching.js";
import { isAgentRead } from "../route/accounts.js";
import { declaresBody, readBody } from "../route/body.js";
import { type Declaration, type Services, serveWrite, writePipeline } from "../route/pipeline.js";
import { RequestTag } from "../route/request-tags.js";
import type { GuardRequest } from "../route/request.js";
import { type PublishedRoute, WRITE_KINDS, pathOf, publish, templateOf } from "../route/route.js";
import { type RequestHead, isWrite, notePassage, refusePreview } from "../route/undeclared.js";
import {
  type EndpointOptions,
  type OperationOptions,
  ROUTE_ONLY,
  type WriteOperation,
  isWriteOperation,
  unknownOperation,
  writeByGet,
} from "./operation.js";

const OPTION_NAMES: Record<keyof EndpointOptions<unknown>, true> = {
  prefix: true,
  operation: true,
  failed: true,
  maxBodyBytes: true,
  writes: true,
};
const WRITE_NAMES = Object.fromEntries(
  Object.entries(WRITE_KINDS).filter(([name]) => !(ROUTE_ONLY as readonly string[]).includes(name)),
);
/** The owner's function may take the name from the request. */
const MAX_NAMES = 10_000;

/** A request to an endpoint, as an adapter passes it. */
export type EndpointRequest = GuardRequest & { method: string };

/** Runs the framework's handler for an admitted write. */
type Handler = () => Promise<HandlerResult>;

export class Dispatcher<Context extends object> {
  /** The entries of the discovery document, by operation. The one without a name stands for all. */
  readonly published = new Map<string | undefined, PublishedRoute>();
  readonly #knownHeaders = new Map<string, Set<string>>();

  constructor(
    private readonly services: Services,
    private readonly path: string,
    private readonly options: EndpointOptions<Context>,
  ) {
    checkOptions(path, options);
    if (services.guard.undeclared.isListed({ method: "POST", url: templateOf(path), headers: {} })) {
      throw new TypeError(
        `${path}: an endpoint decides for each operation; remove its path from \`unguarded\``,
      );
    }

    for (const [name, write] of options.writes ?? []) {
      const { route } = this.#describe("POST", name, write);
      this.published.set(name, { ...route, operation: name });
    }
    if (!options.writes) {
      const { route } = this.#describe("POST", "any", { action: "any" });
      const resource = `${resourceId(options.prefix)}/{operation}`;
      this.published.set(undefined, { ...route, resource, action: undefined });
    }
  }

  /** Returns whether to call `serve`. If not, pass the request on. Later middleware may still find it to be an agent's. */
  isForAgent({ method = "", headers }: RequestHead, context: Context): boolean {
    const { accounts, undeclared } = this.services.guard;
    notePassage(context, "unchecked");
    if (method === "OPTIONS") return false;
    if (!accounts.isShared || isAgentRead(headers)) return true;
    return isWrite(method) ? accounts.isKnownAgent(headers, context) : undeclared.isAgent(headers, context);
  }

  /** Resolves with the response to send, or with `undefined` if the request is not a write and may be passed on. */
  async serve(
    request: EndpointRequest,
    context: Context,
    handler: Handler,
  ): Promise<GuardResponse | undefined> {
    const { method, url, headers } = request;
    try {
      const body = await this.#readJson(request);
      const operation = await this.options.operation({ method, url, headers, body }, context);
      if (!operation) throw unknownOperation(`this operation of ${method} ${pathOf(url)}`);
      if (isWriteOperation(operation))
        return await this.#write({ command: body, ...operation }, request, context, handler);

      const rejection = "unguarded" in operation && refusePreview(headers);
      if (rejection) throw rejection;
      if ("unguarded" in operation) RequestTag.find(context)?.end();
      else RequestTag.find(context)?.outlastDisconnection();
      notePassage(context, "admitted");
      return undefined;
    } catch (error) {
      if (error instanceof Rejection) return encodeRejection(error);
      // The request may have passed the framework's error handling already.
      this.services.guard.engine.report(`an agent's request to ${method} ${this.path} failed`, error);
      return encodeRejection(new Rejection("internal", "the operation failed; check the service's log"));
    }
  }

  async #readJson({ headers, body }: GuardRequest): Promise<unknown> {
    const type = header(headers, "Content-Type");
    // The application decodes the body again, and must get the same text.
    const hasOtherCharset = /charset(?!="?utf-8"?\s*(;|$))/i.test(type ?? "");
    if (hasOtherCharset || (header(headers, "Content-Encoding") ?? "identity") !== "identity") {
      throw new Rejection(
        "unsupported_media_type",
        "the body is not plain UTF-8; send uncompressed JSON in UTF-8",
      );
    }
    return readBody(
      typeof body === "function" ? await body() : body,
      type,
      this.options,
      declaresBody(headers),
    );
  }

  async #write(
    { name, resource, command, selection, hasCredential, replay, ...rest }: WriteOperation,
    request: EndpointRequest,
    context: Context,
    handler: Handler,
  ): Promise<GuardResponse> {
    if (isRead(request.method)) throw writeByGet(name);
    const { route, options } = this.#describe(request.method, name, rest);
    const run = () => {
      // The framework's later handlers restore the request's tag, which must then stand for the handler's.
      RequestTag.find(context)?.delegate(activeTag());
      notePassage(context, "admitted");
      return handler();
    };
    const declaration: Declaration<unknown, Context> = {
      route,
      options,
      pipeline: writePipeline(this.services.guard.engine, route, options, run),
      knownHeaders: this.#headersOf(name),
      undecidedRoute: options.atomic == null ? `${route.method} ${route.path} ${name}` : undefined,
      sharedAs: this.published.get(name) ?? this.published.get(undefined),
      operation: {
        name,
        resource: resource === undefined ? route.resource : escaped(resource),
        failed: this.options.failed,
        hasCredential,
      },
    };

    const described = { ...request, command: { operation: name, arguments: command ?? null, selection } };
    const response = await serveWrite(this.services, declaration, described, context);
    const outcome = new Map(response.headers).get("ringfence-outcome");
    const isStored = (outcome === "replayed" || outcome === "reused") && response.status < 400;
    return replay && isStored ? { ...response, body: replay(response) } : response;
  }

  /** Validates a write, and returns its form as a route. */
  #describe(method: string, name: string, write: OperationOptions) {
    if (typeof name !== "string" || !name)
      throw new TypeError(`${this.path}: a write has no \`name\`; give it one`);
    checkNames(write, WRITE_NAMES);
    const options = {
      ...write,
      resource: escaped(`${this.options.prefix}/@${name}`),
      protected: true,
      positions: write.positions ?? true,
      unlisted: "include" as const,
      escape: true,
    };
    return {
      options,
      route: publish(method, this.path, options, WRITE_KINDS, this.services.guard.retentionMs),
    };
  }

  #headersOf(name: string): Set<string> {
    const known = this.#knownHeaders.get(name) ?? new Set();
    if (this.#knownHeaders.size < MAX_NAMES) this.#knownHeaders.set(name, known);
    return known;
  }
}

function escaped(name: string): string {
  try {
    return resourceId(name);
  } catch (error) {
    throw error instanceof RangeError ? new Rejection("invalid_resource", error.message) : error;
  }
}

function checkOptions<Context>(path: string, options: EndpointOptions<Context>): void {
  checkNames(options, OPTION_NAMES);
  checkRange("maxBodyBytes", options.maxBodyBytes ?? 0, 0);
  if (typeof options.prefix !== "string" || !options.prefix)
    throw new TypeError(
      `${path}: \`prefix\` is missing; pass the start of your resources' names, such as "shop"`,
    );
  if (typeof options.operation !== "function" || typeof (options.failed ?? options.operation) !== "function")
    throw new TypeError(
      `${path}: \`operation\` and \`failed\` must be functions; pass yours, or those of a protocol`,
    );
}
