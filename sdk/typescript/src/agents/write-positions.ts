/** Chooses the read positions that the writes of one call send. This module does no I/O. */
import { randomBytes } from "node:crypto";
import type { PositionHeader } from "./position-header.js";
import { generalReceipts, NO_SERVICE, type PositionPin, type Positions } from "./positions.js";

/** A call that repeats an open one may have copied its arguments, so it gets that one's positions. */
export class WritePositions {
  readonly pin?: PositionPin;
  readonly #limit?: PositionPin;

  constructor(
    readonly seen: Positions,
    readonly isRepetition = false,
    earlier?: PositionPin,
    /** The headers with which the open call has requested approval, by step. */
    private readonly requested = new Map<string, PositionHeader>(),
  ) {
    const own = seen.pin();
    this.pin = earlier ?? own;
    if (earlier?.digest !== own?.digest) this.#limit = earlier;
  }

  /** Returns the header of a write, and the receipts for its result. `own` is the tool's header. */
  choose(
    service: string,
    step: string,
    own: PositionHeader,
    isWholeOrigin = false,
  ): { header: PositionHeader; receipts: string[] } {
    let header = this.seen.header(service, isWholeOrigin);
    const receipts = [];
    if (!header.isEmpty) {
      header = header.withWriter(header.writer || randomBytes(16).toString("hex"));
      receipts.push(this.seen.writerReceipt(service, header.writer));
      // The whole origin can include other databases, which must not stay with this service.
      if (!isWholeOrigin) receipts.push(...generalReceipts(service, this.seen.newest(header)));
    }

    // A pin lacks the direct reads, and the needless 412 would cost a second approval.
    const requested = this.requested.get(step);
    if (requested) header = requested.withWriter(requested.writer || header.writer);
    else if (this.#limit) header = this.#limit.limit(header);
    return { header: header.limitedTo(own), receipts };
  }

  /** Returns the receipts for the response to a write. */
  receiptsOf(service: string, sent: PositionHeader, received: PositionHeader, isReplay: boolean): string[] {
    // Only a guarded write has a writer, so this was the tool's own read by POST.
    if (!received.writer) return generalReceipts(NO_SERVICE, received.positions);

    const receipts = [];
    if (sent.isEmpty || isReplay) receipts.push(...generalReceipts(service, received.general));
    else if (this.seen.header(service).isEmpty)
      receipts.push(...generalReceipts(NO_SERVICE, received.general));

    // A replay has the writer of the call that first sent the write.
    const isOwn = isReplay ? !this.isRepetition : !sent.writer;
    if (isOwn) receipts.push(this.seen.writerReceipt(service, received.writer));
    return receipts;
  }
}
