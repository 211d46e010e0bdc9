/** The inputs of a guarded Fastify route. */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { type BodyOptions, readBody, readBytes } from "../route/body.js";
import type { GuardRequest } from "../route/request.js";
import { isProtected } from "../route/route.js";

export function useParser(scope: FastifyInstance, options: BodyOptions): void {
  const { onProtoPoisoning = "error", onConstructorPoisoning = "error", bodyLimit } = scope.initialConfig;
  const parseJson = scope.getDefaultJsonParser(onProtoPoisoning, onConstructorPoisoning);
  scope.removeAllContentTypeParsers();
  scope.addContentTypeParser("*", async (request: FastifyRequest, payload: AsyncIterable<Uint8Array>) => {
    const bytes = await readBytes(payload, { maxBodyBytes: options.maxBodyBytes ?? bodyLimit });
    if (bytes.length === 0) return undefined;
    const body = await readBody(bytes, request.headers["content-type"], {
      ...options,
      maxBodyBytes: bytes.length,
    });
    if (options.rawBody || options.form) return body;
    // Fastify's parser adds its protection against prototype poisoning.
    return new Promise((resolve, reject) => {
      void parseJson(request, bytes.toString(), (error, value) => (error ? reject(error) : resolve(value)));
    });
  });
}

export function describeRequest(
  request: FastifyRequest,
  reply: FastifyReply,
  options: BodyOptions,
  wildcard: string | undefined,
  secretHeaders: string[],
): GuardRequest {
  const { headers, body } = request;
  // After a validator has replaced headers, Fastify returns a new object each time, whose reads the guard would miss.
  if (headers !== request.raw.headers)
    Object.defineProperty(request, "headers", { value: headers, writable: true, configurable: true });
  let params = request.params as NonNullable<GuardRequest["params"]>;
  if (wildcard) {
    const { "*": rest, ...others } = params;
    params[wildcard] = rest;
    params = { ...others, [wildcard]: String(rest).split("/") };
  }
  const config = request.server.initialConfig as { useSemicolonDelimiter?: boolean; routerOptions?: object };
  const splitsAtSemicolon =
    { ...config, ...config.routerOptions }.useSemicolonDelimiter || config.useSemicolonDelimiter;
  const declared = secretHeaders.map((name) => [name.toLowerCase(), headers[name.toLowerCase()]] as const);
  return {
    url: splitsAtSemicolon ? request.url.replace(/[;?#]/, "?") : request.url,
    headers,
    params,
    query: request.query as object,
    body: bodyOf(request, options),
    onBody: (decoded) => (request.body = decoded ?? body),
    declared: { headers: Object.fromEntries(declared) },
    response: reply.raw,
  };
}

function bodyOf({ body, headers }: FastifyRequest, options: BodyOptions): GuardRequest["body"] {
  if (body !== undefined) return options.rawBody ? (body as Buffer) : { parsed: body };
  // A parser of the application, such as that for multipart, can leave a body to the handler and so hide it.
  return isProtected(options) && "transfer-encoding" in headers ? { parsed: undefined } : undefined;
}
