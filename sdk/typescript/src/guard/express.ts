/** Guarded routes for Express. */
import type { IRouter, Request, Response } from "express";
import { authenticate, buildAttempt } from "./attempt.js";
import { readBody } from "./body.js";
import type { Guard } from "./guard.js";
import { header } from "./headers.js";
import { Rejection } from "./rejection.js";
import { type GuardResponse, type WriteResult, encodeRejection } from "./response.js";
import { type PublishedRoute, type RouteOptions, publish, resourceOf } from "./route.js";
import type { Write } from "./write.js";

export * from "./index.js";
export type { GuardedRoutes, PublishedRoute, RouteOptions };

/** Performs an admitted write. It returns its response, which the guard sends after the commit. */
export type RouteHandler<Command> = (
  write: Write,
  command: Command,
  req: Request,
) => WriteResult | Promise<WriteResult>;

/** Returns an object that adds guarded routes to `app`, and lists them at `/.well-known/ringfence-guard`. */
export function guardRoutes(app: IRouter, guard: Guard): GuardedRoutes {
  const routes: PublishedRoute[] = [];
  app.get("/.well-known/ringfence-guard", (_req, res) => void res.json({ routes }));
  return new GuardedRoutes(app, guard, "", routes);
}

/** Sends a rejection from a route that is not guarded, such as a read. */
export function sendRejection(res: Response, rejection: Rejection): void {
  send(res, encodeRejection(rejection));
}

class GuardedRoutes {
  readonly put = this.#registrar("put");
  readonly patch = this.#registrar("patch");
  readonly post = this.#registrar("post");
  readonly delete = this.#registrar("delete");

  constructor(
    private readonly router: IRouter,
    private readonly guard: Guard,
    private readonly prefix: string,
    private readonly published: PublishedRoute[],
  ) {}

  /** Returns an object that adds guarded routes to a router, which you mount at `prefix`. */
  under(prefix: string, router: IRouter): GuardedRoutes {
    return new GuardedRoutes(router, this.guard, this.prefix + prefix.replace(/\/$/, ""), this.published);
  }

  /** Returns the `x-ringfence` declarations, to merge into the service's OpenAPI document. */
  openapi(): { paths: Record<string, Record<string, object>> } {
    const paths: Record<string, Record<string, object>> = {};
    for (const { method, path, ...declaration } of this.published) {
      (paths[path] ??= {})[method.toLowerCase()] = { "x-ringfence": declaration };
    }
    return { paths };
  }

  #registrar(method: "put" | "patch" | "post" | "delete") {
    return <Command>(path: string, options: RouteOptions<Command>, handler: RouteHandler<Command>): void => {
      const fullPath = this.prefix && path === "/" ? this.prefix : this.prefix + path;
      const route = publish(method.toUpperCase(), fullPath, options, this.guard.retentionMs);
      this.router[method](path, ...(options.middleware ?? []), (req, res, next) => {
        res.setHeader("ringfence-retry", `same-key; for_ms=${route.retry.for_ms}`);
        this.#serve(req, res, options, handler)
          .catch((error) => rejectionResponse(error, route))
          .then((response) => send(res, response))
          .catch(next);
      });
      this.published.push(route);
    };
  }

  async #serve<Command>(
    req: Request,
    res: Response,
    options: RouteOptions<Command>,
    handler: RouteHandler<Command>,
  ): Promise<GuardResponse> {
    const credentials = await authenticate(this.guard.verifier, req.headers, options);
    if (credentials.keyWarning) res.setHeader("ringfence-key-warning", credentials.keyWarning);
    const body = await readBody(req, res, options);
    const command = options.command ? await options.command(body, req) : (body as Command);
    // A validator that returns nothing would give all commands the same fingerprint.
    if (command === undefined)
      throw new TypeError("`command` returned nothing; return the validated command");
    const attempt = buildAttempt(credentials, {
      resource: resourceOf(req, options),
      action: options.action,
      command: withHeaders(command, req, options.commandHeaders),
      businessKey: options.businessKey?.(command, req),
      alone: options.alone,
      method: req.method,
      route: req.baseUrl + req.path,
    });
    const { transaction } = options;
    return this.guard.execute(
      attempt,
      (write) => handler(write, command, req),
      transaction && ((work) => transaction(work, req)),
    );
  }
}

function withHeaders(command: unknown, req: Request, names: string[] = []): unknown {
  if (names.length === 0) return command;
  const headers = names.map((name) => {
    // Node decodes headers as Latin-1; the other guards hash them as UTF-8.
    const value = header(req.headers, name);
    return [
      name.toLowerCase(),
      value === undefined ? null : Buffer.from(value, "latin1").toString(),
    ] as const;
  });
  return { body: command, headers: Object.fromEntries(headers) };
}

/** Rethrows other errors, for the application's error middleware. */
function rejectionResponse(error: unknown, route: PublishedRoute): GuardResponse {
  if (!(error instanceof Rejection)) {
    // Express treats `undefined` and "route" as a request to try the next route, which may be unguarded.
    throw error && typeof error === "object"
      ? (error as Error)
      : new Error(`a guarded route threw ${String(error)}`);
  }
  const isConflict = error.code === "stale_version" || error.code === "stale_fence";
  return encodeRejection(error, isConflict ? { resolver: route.conflicts } : {});
}

function send(res: Response, { status, headers, body }: GuardResponse): void {
  for (const [name] of headers) if (name !== "set-cookie") res.removeHeader(name);
  for (const [name, value] of headers) res.appendHeader(name, value);
  // `res.send` would add an ETag of its own.
  res.status(status).end(body);
}
