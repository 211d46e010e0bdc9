/** The check of undeclared routes in Fastify. It follows all hooks, because any of them may authenticate. */
import type { FastifyInstance } from "fastify";
import { encodeRejection } from "../common/response.js";
import { type UndeclaredRoutes, isWrite } from "../route/undeclared.js";
import { rootOf, wrapHandlers } from "./patches.js";
import { send } from "./reply.js";

/** The key in the `config` of a guarded route. */
export const DECLARED = Symbol("ringfence.declared");

export function checkUndeclared(app: FastifyInstance, undeclared: UndeclaredRoutes): void {
  wrapHandlers(rootOf(app), (handler) => (request, reply) => {
    const isUndeclared =
      isWrite(request.method) && !request.is404 && !(DECLARED in request.routeOptions.config);
    const rejection = isUndeclared && undeclared.check(request, request);
    return rejection ? void send(reply, encodeRejection(rejection)) : handler(request, reply);
  });
}
