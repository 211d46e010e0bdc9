import type { Dispatcher } from "undici";
import { now } from "../common/time.js";

const decoder = new TextDecoder();

/** The request was not sent, because its connection failed first. */
export class NotSent extends Error {}

interface TextResponse {
  status: number;
  text: string;
}

/**
 * One send to one node. It collects the response itself, because undici's `request` builds a stream for each.
 *
 * It has undici's older callbacks, because the newer ones decode every header.
 */
export class Attempt implements Dispatcher.DispatchHandler {
  readonly sentAt = now();
  readonly #chunks: Buffer[] = [];
  #status = 0;
  #isAborted = false;
  #abort?: (reason: Error) => void;
  #resolve?: (response: TextResponse) => void;
  #reject?: (error: Error) => void;

  constructor(readonly node: number) {}

  /** `dispatch` must pass this attempt to a connection. */
  send(dispatch: () => void): Promise<TextResponse> {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      dispatch();
    });
  }

  abort(): void {
    this.#isAborted = true;
    this.#abort?.(new Error("the request was abandoned"));
  }

  onConnect(abort: (reason: Error) => void): void {
    this.#abort = abort;
    // A request that was abandoned while it waited for a connection must not be sent.
    if (this.#isAborted) this.abort();
  }

  onHeaders(status: number): boolean {
    this.#status = status;
    return true;
  }

  onData(chunk: Buffer): boolean {
    this.#chunks.push(chunk);
    return true;
  }

  onComplete(): void {
    this.onResponse(this.#status, Buffer.concat(this.#chunks));
  }

  onResponse(status: number, body: Buffer): void {
    this.#resolve?.({ status, text: decoder.decode(body) });
  }

  onError(error: Error): void {
    this.#reject?.(error);
  }
}
