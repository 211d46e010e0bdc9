/** Ordinary Fastify handlers on protected tables. */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { prependHook } from "./patches/fastify.js";
import type { RouteTable } from "./table.js";

/** Runs a handler until it has both returned and responded. The reply must be held. */
export async function runOrdinary(handler: () => unknown, reply: FastifyReply): Promise<void> {
  const responded = new Promise<void>((resolve) => {
    const send = reply.send.bind(reply);
    reply.send = (body) => (resolve(), send(body));
  });

  // As in Fastify, the result is the response, unless it is the reply or a synchronous `undefined`.
  const returned = handler();
  const body: unknown = await returned;
  if (returned !== undefined && body !== reply) reply.send(body);
  await responded;
}

export function tagReads(
  app: FastifyInstance,
  table: Pick<RouteTable, "etag" | "addRead">,
  path: string,
  template: string,
): void {
  const resourceOf = table.addRead(path, template);
  const versions = new WeakMap<FastifyRequest, Record<string, string>>();
  const read = async (request: FastifyRequest) => {
    const resource = resourceOf(request.method, request.url);
    if (resource) versions.set(request, await table.etag(resource));
  };

  // An earlier hook may load the row.
  void app.after(() => prependHook(app, read));
  app.addHook("onSend", (request, reply, _payload, done) => {
    for (const [name, value] of Object.entries(versions.get(request) ?? {})) {
      if (reply.statusCode < 300 && !reply.hasHeader(name)) reply.header(name, value);
    }
    done();
  });
}
