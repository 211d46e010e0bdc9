import { createHash } from "node:crypto";

/** Other headers, such as a trace ID or a retry counter, can differ between the sends of one write. */
const IDENTIFYING_HEADERS = ["Content-Type", "If-Match", "If-None-Match", "Ringfence-If-Version"];

/** A hash that is the same for equal requests, however their bodies are split into chunks. */
export class RequestDigest {
  readonly #hash = createHash("sha256");
  /** Each serialization of a form has another boundary, so it is left out. */
  readonly #boundary?: string;
  /** The end of the last chunk, which may be the start of a boundary. */
  #tail = "";

  constructor({ method, url, headers }: Request) {
    this.#boundary = /^multipart\/.*boundary="?([^";]+)/i.exec(headers.get("Content-Type") ?? "")?.[1];
    const head = [method, url, ...IDENTIFYING_HEADERS.map((name) => headers.get(name))];
    this.update(Buffer.from(JSON.stringify(head)));
  }

  update(chunk: Uint8Array): void {
    if (!this.#boundary) return void this.#hash.update(chunk);

    const parts = (this.#tail + Buffer.from(chunk).toString("latin1")).split(this.#boundary);
    const last = parts.pop()!;
    this.#tail = last.slice(-this.#boundary.length);
    this.#hash.update(parts.join("") + last.slice(0, -this.#boundary.length), "latin1");
  }

  finish(): string {
    return this.#hash.update(this.#tail, "latin1").digest("hex");
  }
}
