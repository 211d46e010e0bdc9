/** Ordinary Fastify handlers on protected tables. */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { encodeRejection } from "../common/response.js";
import { beforeHeaders } from "../protection/caching.js";
import { addVersion, readEtag } from "../protection/etags.js";
import type { ReadPositions } from "../protection/positions.js";
import type { ReadOptions } from "../route/position-options.js";
import type { RouteTable } from "../table.js";
import { prependHook } from "./patches.js";
import { send } from "./reply.js";

/** Runs a handler until it has both returned and responded. The reply must be held. */
export async function runOrdinary(handler: () => unknown, reply: FastifyReply): Promise<void> {
  const responded = new Promise<void>((resolve) => {
    const original = reply.send.bind(reply);
    reply.send = (body) => (resolve(), original(body));
  });

  // As in Fastify, the result is the response, unless it is the reply or a synchronous `undefined`.
  const returned = handler();
  const body: unknown = await returned;
  if (returned !== undefined && body !== reply) reply.send(body);
  await responded;
}

export function carryPositions(root: FastifyInstance, positions: ReadPositions): void {
  const take = (request: FastifyRequest, reply: FastifyReply, done: (error?: Error) => void) => {
    if (!positions.arrive(request, reply.raw)) return done();
    positions
      .addTo(reply.raw, request)
      .then((rejection) => (rejection ? void send(reply, encodeRejection(rejection)) : done()), done);
  };

  // Any other hook may load a row. Later ones are appended, and later plugins copy this one.
  prependHook(root, take);
}

export function tagReads(
  app: FastifyInstance,
  table: Pick<RouteTable, "guard" | "addRead" | "positions">,
  path: string,
  template: string | null,
  options: ReadOptions,
): void {
  const resourceOf = table.addRead(path, template, options);
  const { engine, accounts } = table.guard;
  const read = async (request: FastifyRequest, reply: FastifyReply) => {
    const resource = resourceOf(request.method, request.url);
    if (!resource) return;
    const version = await readEtag(engine, resource, table.positions.begin(request, request));
    const isAgent = () => accounts.getsVersion(request.headers, request);
    beforeHeaders(reply.raw, (status, headers) => addVersion(status, headers, version, isAgent));
  };

  // An earlier hook may load the row.
  void app.after(() => prependHook(app, read));
}
