/** The check of undeclared routes in Fastify. It follows all hooks, because any of them may authenticate. */
import type { FastifyInstance } from "fastify";
import { warnAboutSetup } from "../common/diagnostics.js";
import { encodeRejection } from "../common/response.js";
import { type UndeclaredRoutes, isWrite } from "../route/undeclared.js";
import { instancesOf, rootOf, wrapHandlers } from "./patches.js";
import { send } from "./reply.js";

/** The key in the `config` of a guarded route. */
export const DECLARED = Symbol("ringfence.declared");
const WEBSOCKETS =
  "the application serves WebSockets, whose writes need no grant and are not checked; reject agents when they " +
  "connect to a route that writes";

export function checkUndeclared(app: FastifyInstance, undeclared: UndeclaredRoutes): void {
  rootOf(app).addHook("onReady", (done) => {
    // `@fastify/websocket` adds this to the plugin that registers it.
    if (instancesOf(rootOf(app)).some((each) => each.hasDecorator("websocketServer")))
      warnAboutSetup(WEBSOCKETS);
    done();
  });

  wrapHandlers(rootOf(app), (handler) => (request, reply) => {
    const isUndeclared =
      isWrite(request.method) && !request.is404 && !(DECLARED in request.routeOptions.config);
    const rejection = isUndeclared && undeclared.check(request, request);
    return rejection ? void send(reply, encodeRejection(rejection)) : handler(request, reply);
  });
}
