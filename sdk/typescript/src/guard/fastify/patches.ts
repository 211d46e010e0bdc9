/** The private parts of Fastify that the guard needs. It has no public way to run first or last in a request. */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { debugGuard } from "../common/diagnostics.js";

type Handler = (request: FastifyRequest, reply: FastifyReply) => unknown;

/** The instance of a plugin inherits from that of its parent. */
export function rootOf(app: FastifyInstance): FastifyInstance {
  const parent = Object.getPrototypeOf(app) as FastifyInstance | null;
  return parent && "addHook" in parent ? rootOf(parent) : app;
}

/** Runs a hook before the earlier ones. */
export function prependHook(app: object, hook: unknown): void {
  internal<{ onRequest: unknown[] }>(app, "fastify.hooks").onRequest.unshift(hook);
  for (const child of internal<object[]>(app, "fastify.children")) prependHook(child, hook);
}

/** Wraps the handler of each route at its first request, because `onRoute` misses the routes that already exist. */
export function wrapHandlers(root: FastifyInstance, wrap: (handler: Handler) => Handler): void {
  const Request = internal<new () => object>(root, "fastify.Request");
  const contextKey = symbolOf(new Request(), "fastify.context");
  const wrapped = new WeakSet<object>();

  root.addHook("onRequest", (request, _reply, done) => {
    const context = Reflect.get(request, contextKey) as { handler: Handler };
    if (!wrapped.has(context)) {
      debugGuard("wrapped the Fastify handler of %s", request.routeOptions.url);
      wrapped.add(context);
      context.handler = wrap(context.handler);
    }
    done();
  });
}

function internal<T>(object: object, name: string): T {
  return Reflect.get(object, symbolOf(object, name)) as T;
}

function symbolOf(object: object, name: string): symbol {
  const symbol = Object.getOwnPropertySymbols(object).find(({ description }) => description === name);
  if (!symbol)
    throw new TypeError(`this version of Fastify has no \`${name}\`; upgrade the ringfence package`);
  return symbol;
}
