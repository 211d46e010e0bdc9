/** The reply of a guarded Fastify route. It must not leave before the commit. */
import type { FastifyReply } from "fastify";
import { HandlerMisuse, type Staged, addedHeaders, merge, override } from "../common/held.js";
import { isBinary } from "../common/payload.js";
import { type GuardResponse, type HandlerResult, type WriteResult, isResponse } from "../common/response.js";

/** Holds a reply from the start of a handler until the guard's own response is ready. */
export class HeldReply {
  #release: (() => void) | undefined;

  constructor(private readonly reply: FastifyReply) {}

  async run(handler: (reply: FastifyReply) => unknown): Promise<WriteResult> {
    this.release();
    const { reply } = this;
    const [status, headers] = [reply.statusCode, structuredClone(reply.getHeaders())];
    let sent: Staged["sent"];
    const restore = override(reply, {
      send: (body: unknown) => ((sent ??= { status: reply.statusCode, body }), reply),
      // Awaiting a reply waits until it is finished, which would be never.
      then: undefined,
      hijack: () => {
        throw new HandlerMisuse("a guarded handler cannot hijack the reply; return the response");
      },
    });
    this.#release = () => {
      restore();
      if (reply.raw.headersSent) return;
      for (const name of Object.keys(reply.getHeaders())) reply.removeHeader(name);
      reply.headers(headers);
    };

    let returned = await handler(reply);
    if (sent?.body instanceof Error) throw sent.body;
    if (isResponse(sent?.body)) [returned, sent] = [sent.body, undefined];
    if (typeof sent?.body === "string") {
      if (!reply.hasHeader("content-type")) reply.type("text/plain; charset=utf-8");
      sent = { ...sent, body: Buffer.from(sent.body) };
    }
    const result = merge(returned === reply ? undefined : (returned as HandlerResult), {
      status: reply.statusCode === status ? undefined : reply.statusCode,
      headers: addedHeaders(headers, reply.getHeaders()),
      sent,
    });
    if (result.body === undefined || isBinary(result.body) || !reply.routeOptions.schema?.response)
      return result;
    // The response schema also keeps undeclared members from being sent.
    const body = Buffer.from(reply.code(result.status ?? 200).serialize(result.body) as string);
    return { ...result, body, headers: { "content-type": "application/json", ...result.headers } };
  }

  release(): void {
    this.#release?.();
    this.#release = undefined;
  }
}

export function send(reply: FastifyReply, { status, headers, body }: GuardResponse): FastifyReply {
  for (const [name, value] of headers) reply.header(name, value);
  return reply.code(status).send(body.length > 0 ? body : undefined);
}
