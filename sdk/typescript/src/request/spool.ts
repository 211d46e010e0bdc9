import { randomUUID } from "node:crypto";
import { type FileHandle, open, unlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { warnOnce } from "../common/errors.js";

const MAX_MEMORY_BYTES = 8 << 20;
const READ_BYTES = 1 << 16;

/** After an error, `fetch` can abandon an upload without ending its iterator. */
const abandoned = new FinalizationRegistry<FileHandle>((file) => void file.close().catch(() => {}));

/** A large body in a temporary file, from which it can be sent any number of times. */
export class Spool {
  size = 0;
  /** The owner and each upload, which can outlast the headers of its response. */
  #users = 1;

  /** Reads a body into memory, or into a spool if it is large. */
  static async collect(chunks: AsyncIterable<Uint8Array>): Promise<ArrayBuffer | Spool> {
    const held: Uint8Array[] = [];
    let [size, spool] = [0, undefined as Spool | undefined];
    try {
      for await (const chunk of chunks) {
        if (size <= MAX_MEMORY_BYTES && size + chunk.length > MAX_MEMORY_BYTES) spool = await Spool.#create();
        size += chunk.length;
        held.push(chunk);
        if (spool) await spool.#file.appendFile(Buffer.concat(held.splice(0)));
      }
    } catch (error) {
      await spool?.release();
      throw error;
    }
    return spool ? Object.assign(spool, { size }) : new Uint8Array(Buffer.concat(held)).buffer;
  }

  static async #create(): Promise<Spool | undefined> {
    const path = join(tmpdir(), `ringfence-${randomUUID()}`);
    try {
      const spool = new Spool(await open(path, "wx+", 0o600));
      // Without a name, the file disappears even if the process is killed.
      await unlink(path);
      return spool;
    } catch (error) {
      warnOnce("large uploads are held in memory; set TMPDIR to a writable directory", error);
      return undefined;
    }
  }

  readonly #file: FileHandle;

  private constructor(file: FileHandle) {
    this.#file = file;
    abandoned.register(this, file);
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Uint8Array> {
    this.#users++;
    try {
      for (let position = 0; ;) {
        const { buffer, bytesRead } = await this.#file.read(
          Buffer.alloc(READ_BYTES),
          0,
          READ_BYTES,
          position,
        );
        if (bytesRead === 0) return;
        position += bytesRead;
        yield buffer.subarray(0, bytesRead);
      }
    } finally {
      await this.release();
    }
  }

  async release(): Promise<void> {
    if (--this.#users === 0) await this.#file.close().catch(() => {});
  }
}
