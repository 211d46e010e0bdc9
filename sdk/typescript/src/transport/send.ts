import type { Dispatcher } from "undici";
import { now } from "../common/time.js";

const decoder = new TextDecoder();

/** The request was not sent, because its connection failed first. */
export class NotSent extends Error {}

interface TextResponse {
  status: number;
  text: string;
}

type Controller = Pick<Dispatcher.DispatchController, "abort">;

/** One send to one node. It collects the response itself, because undici's `request` builds a stream for each. */
export class Send implements Dispatcher.DispatchHandler {
  readonly sentAt = now();
  readonly #chunks: Buffer[] = [];
  #status = 0;
  #isAborted = false;
  #controller?: Controller;
  #resolve?: (response: TextResponse) => void;
  #reject?: (error: Error) => void;

  constructor(readonly node: number) {}

  /** `dispatch` must pass this send to a connection. */
  start(dispatch: () => void): Promise<TextResponse> {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      dispatch();
    });
  }

  abort(): void {
    this.#isAborted = true;
    this.#controller?.abort(new Error("the request was abandoned"));
  }

  onRequestStart(controller: Controller): void {
    this.#controller = controller;
    // A request that was abandoned while it waited for a connection must not be sent.
    if (this.#isAborted) this.abort();
  }

  onResponseStart(_: unknown, status: number): void {
    this.#status = status;
  }

  onResponseData(_: unknown, chunk: Buffer): void {
    this.#chunks.push(chunk);
  }

  onResponseEnd(): void {
    this.onResponse(this.#status, Buffer.concat(this.#chunks));
  }

  onResponse(status: number, body: Buffer): void {
    this.#resolve?.({ status, text: decoder.decode(body) });
  }

  onResponseError(_: unknown, error: Error): void {
    this.onError(error);
  }

  onError(error: Error): void {
    this.#reject?.(error);
  }
}
