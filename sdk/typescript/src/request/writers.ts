/**
 * Chooses the writer ID of a write. Writes with the same ID do not conflict with each other.
 *
 * A function with `rereads` must conflict with concurrent tasks, but not with the work before it. So it uses the run's
 * ID only if its reads can have shown every other write with that ID.
 */
import { Reader } from "./remembered.js";

/** A function with `rereads`. */
export class Rereader extends Reader {
  readonly ownWriter = this.writer;
  hasRead = false;
  /** The URLs of its writes that have not ended. */
  readonly writing = new Set<string>();
  /** The number of writes with the run's ID that it has made, or that had ended before it began. */
  knownWrites = 0;
}

export class RunWriter {
  readonly writer = { id: "" };
  #begun = 0;
  /** A write without a definite response never ends, because it may still take effect. */
  #ended = 0;

  newRereader(): Rereader {
    const reader = new Rereader();
    reader.knownWrites = this.#ended;
    return reader;
  }

  /** Returns whether the write has the run's ID. */
  beginWrite(reader?: Rereader): boolean {
    if (reader) {
      const hasSeenAll = reader.hasRead && reader.knownWrites === this.#begun;
      reader.writer = hasSeenAll ? this.writer : reader.ownWriter;
      if (!hasSeenAll) return false;
      reader.knownWrites++;
    }
    this.#begun++;
    return true;
  }

  endWrite(): void {
    this.#ended++;
  }
}
