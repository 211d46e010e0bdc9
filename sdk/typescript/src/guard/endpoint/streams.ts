/** The request and the response of a handler that knows nothing of the guard, and that the guard does not call itself. */
import type { IncomingMessage, ServerResponse } from "node:http";
import { HandlerMisuse, override } from "../common/held.js";
import { bodyTooLarge, incompleteBody } from "../route/body.js";

/** The write holds its locks until its response has ended. */
const MAX_RESPONSE_MS = 30_000;
const NO_END =
  `the response of a write did not end within ${MAX_RESPONSE_MS} ms; the agent gets it only after the commit, so ` +
  "the handler cannot wait for the agent's input";

type Method = (...parameters: unknown[]) => unknown;

/** Reads a body and puts it back, so that the application's own parser gets it as it does for a person. */
export function peekBody(req: IncomingMessage, limit: number): Promise<Buffer> {
  const { promise, resolve, reject } = Promise.withResolvers<Buffer>();
  const chunks: Buffer[] = [];
  let size = 0;
  const stop = () => req.off("readable", read).off("close", abort);
  const abort = () => (stop(), reject(incompleteBody()));

  function read(): void {
    while (req.readableLength > 0) {
      chunks.push(req.read() as Buffer);
      size += chunks.at(-1)!.length;
    }
    if (size > limit) {
      stop().resume();
      reject(bodyTooLarge(limit));
    } else if (req.complete) {
      // In the same tick as the last read, this keeps the stream from ending.
      const body = Buffer.concat(chunks);
      stop().unshift(body);
      resolve(body);
    }
  }

  if (req.destroyed) abort();
  else req.on("readable", read).on("close", abort);
  return promise;
}

/** Fails if a response that has begun does not end. */
export async function withDeadline<T>(ending: Promise<T>): Promise<T> {
  let timer;
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new HandlerMisuse(NO_END)), MAX_RESPONSE_MS);
  });
  try {
    return await Promise.race([ending, timeout]);
  } finally {
    clearTimeout(timer);
  }
}

/** Follows a held response, whose end is the only sign that the framework's handler has finished. */
export class ResponseWatch {
  #restores: (() => void)[] = [];
  #hasClosed = false;

  constructor(private readonly res: ServerResponse) {}

  get hasRun(): boolean {
    return this.#restores.length > 0;
  }

  async run(start: () => void): Promise<object> {
    const { res } = this;
    const [begun, ended] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    const { writeHead, write, end, emit } = res as unknown as Record<string, Method>;
    let hasHead = false;
    // Middleware such as that of a session cookie sets its headers when Node calls `writeHead`.
    const begin = () => hasHead || res.writeHead(res.statusCode);

    // The hold restores these three.
    Object.assign(res, {
      writeHead: (...call: unknown[]) => ((hasHead = true), begun.resolve(), writeHead!.apply(res, call)),
      write: (...call: unknown[]) => (begin(), write!.apply(res, call)),
      end: (...call: unknown[]) => {
        begin();
        // A framework would otherwise send a second response.
        if (!res.writableEnded) this.#restores.push(override(res, { writableEnded: true }));
        ended.resolve();
        return end!.apply(res, call);
      },
    });
    // A handler that learns of a lost connection drops its result, which the agent's retry needs.
    const postponeClose = (...call: unknown[]) =>
      call[0] === "close" ? (begun.resolve(), (this.#hasClosed = true)) : emit!.apply(res, call);
    this.#restores.push(override(res, { emit: postponeClose }));
    if (res.destroyed) begun.resolve();
    // After the deadline, the handler may write to a response that has ended.
    res.on("error", () => undefined);

    start();
    await Promise.race([begun.promise, ended.promise]);
    await withDeadline(ended.promise);
    return {};
  }

  /** Makes the response usable for the guard. */
  release(): void {
    for (const restore of this.#restores) restore();
    if (this.#hasClosed) this.res.emit("close");
  }
}
