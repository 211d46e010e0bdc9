import type { Dispatcher } from "undici";
import { now } from "../time.js";

const decoder = new TextDecoder();

interface TextResponse {
  status: number;
  text: string;
}

/** One send to one node. It collects the response itself, because undici's `request` builds a stream for each. */
export class Attempt implements Dispatcher.DispatchHandler {
  readonly sentAt = now();
  readonly #chunks: Buffer[] = [];
  #status = 0;
  #isAborted = false;
  #controller?: Dispatcher.DispatchController;
  #resolve?: (response: TextResponse) => void;
  #reject?: (error: Error) => void;

  constructor(readonly node: number) {}

  send(dispatcher: Dispatcher, options: Dispatcher.DispatchOptions): Promise<TextResponse> {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      dispatcher.dispatch(options, this);
    });
  }

  abort(): void {
    this.#isAborted = true;
    this.#controller?.abort(new Error("the request was abandoned"));
  }

  onRequestStart(controller: Dispatcher.DispatchController): void {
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
    this.#resolve?.({ status: this.#status, text: decoder.decode(Buffer.concat(this.#chunks)) });
  }

  onResponseError(_: unknown, error: Error): void {
    this.#reject?.(error);
  }
}
