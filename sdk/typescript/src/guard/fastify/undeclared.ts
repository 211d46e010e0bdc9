/**
 * The check of undeclared routes in Fastify, and the tag of its requests. The check follows all hooks, because any of
 * them may authenticate.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { encodeRejection } from "../common/response.js";
import { withTag } from "../database/tags.js";
import { RequestTag } from "../route/request-tags.js";
import { type UndeclaredRoutes, isWrite } from "../route/undeclared.js";
import { prependHook, rootOf, wrapHandlers } from "./patches.js";
import { send } from "./reply.js";

/** The key in the `config` of a guarded route. */
export const DECLARED = Symbol("ringfence.declared");

export function checkUndeclared(app: FastifyInstance, undeclared: UndeclaredRoutes): void {
  prependHook(rootOf(app), (request: FastifyRequest, reply: FastifyReply, done: () => void) =>
    withTag(RequestTag.of(request.raw, request, reply.raw).claim(undeclared, request), done),
  );

  wrapHandlers(rootOf(app), (handler) => (request, reply) => {
    const isUndeclared =
      isWrite(request.method) && !request.is404 && !(DECLARED in request.routeOptions.config);
    const rejection = isUndeclared && undeclared.check(request, request);
    if (rejection) return void send(reply, encodeRejection(rejection));
    // A hook can call `done` in another request's context.
    return withTag(RequestTag.find(request), () => handler(request, reply));
  });
}
