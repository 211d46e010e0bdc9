import { once } from "node:events";
import { createServer, request } from "node:http";
import { pipeline } from "node:stream";
import { text } from "node:stream/consumers";

/** Starts an HTTP server that records its `requests`. */
export async function serve(respond) {
  const requests = [];
  const server = createServer(async (incoming, response) => {
    const body = await text(incoming).catch(() => undefined);
    if (body === undefined) return;
    const received = { method: incoming.method, path: incoming.url, headers: incoming.headers, body };
    requests.push(received);
    respond(received, response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const close = () => server.close().closeAllConnections();
  return { url: `http://127.0.0.1:${server.address().port}`, requests, close };
}

/** Forwards every request to `target`. `intercept` can delay a response, or return true to lose it. */
export function proxy(target, intercept) {
  return serve((received, response) => forward(target, received, response, intercept));
}

export function forward(target, received, response, intercept = () => false) {
  const { method, path, headers, body } = received;
  const forwarded = request(target + path, { method, headers }, async (reply) => {
    if (await intercept(received)) return response.destroy();
    response.writeHead(reply.statusCode, reply.headers).flushHeaders();
    pipeline(reply, response, () => {});
  });
  response.on("close", () => forwarded.destroy());
  forwarded.on("error", () => response.destroy()).end(body);
}
