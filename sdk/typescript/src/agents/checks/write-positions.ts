/** Chooses the read positions that the writes of one call send. This module does no I/O. */
import { randomBytes } from "node:crypto";
import { type Call, shortHash } from "../common/calls.js";
import type { CallRecord, Ledger } from "../history/ledger.js";
import { epochOf, ofOtherDatabases, PositionHeader } from "../../request/position-header.js";
import { generalReceipts, NO_SERVICE, type PositionPin, type Positions } from "../conversation/positions.js";
import { operationsOf } from "../history/table.js";

type Requested = ReadonlyMap<string, PositionHeader>;

/** Returns the open calls whose requests for approval `WritePositions.of` needs. */
export function relevantRequests(ledger: Ledger, call: Call, seen: Positions): CallRecord[] {
  const record = ledger.recordOf(call);
  const own = record?.label.positions && !record.isConflict ? [record] : [];
  const adopted = requestToAdopt(ledger, call, seen);
  return adopted && !own.includes(adopted) ? [...own, adopted] : own;
}

/** Returns the open call whose writer ID a conversation takes if it has none. */
function requestToAdopt(ledger: Ledger, call: Call, seen: Positions): CallRecord | undefined {
  // The ID hides its earlier writes. A sub-agent or an older checkpoint can have read before those.
  if (ledger.writes("").length > 0 && (call.conversation || seen.hasLostWriter)) return undefined;

  // Another agent's ID would hide that agent's next writes.
  const own = ledger.openCalls().filter(({ conversation }) => conversation === call.conversation);
  const requests = own.filter((each) => each.label.positions && operationsOf(each).length > 0);
  const record = ledger.recordOf(call);
  return record && requests.includes(record) ? record : requests.at(-1);
}

/** Returns the ID for a conversation that has none, so that its writes do not outdate its own requests. */
function writerOf(ledger: Ledger, call: Call, seen: Positions, requested: Requested, secret: string): string {
  const entries = requestToAdopt(ledger, call, seen)?.entries ?? [];
  const adopted = entries.map(({ name }) => requested.get(name!)?.writer).find(Boolean);
  if (adopted) return adopted;

  // A pending call leaves no receipt, so the ID lasts until the end of the next reply that writes.
  const writes = ledger.writes(call.conversation).filter(({ reply }) => reply !== call.reply);
  const receipts = writes.map(({ receipt }) => receipt);
  return [0, 1].map((half) => shortHash(secret, call.conversation, receipts, half)).join("");
}

/** A call that repeats an open one may have copied its arguments, so it gets that one's positions. */
export class WritePositions {
  readonly pin?: PositionPin;
  readonly #limit?: PositionPin;

  constructor(
    readonly seen: Positions,
    readonly isRepetition = false,
    earlier?: PositionPin,
    /** The headers with which the open call has requested approval, by step. */
    private readonly requested: Requested = new Map(),
    private readonly writer = randomBytes(16).toString("hex"),
  ) {
    const own = seen.pin();
    this.pin = earlier ?? own;
    if (earlier?.digest !== own?.digest) this.#limit = earlier;
  }

  /** `requested` has the headers of `relevantRequests`, and `secret` is random for each attempt. */
  static of(
    ledger: Ledger,
    call: Call,
    seen: Positions,
    requested: Requested,
    secret: string,
  ): WritePositions {
    const record = ledger.recordOf(call);
    const earlier = record?.isConflict ? undefined : record?.label.positions;
    const isRepetition = record !== undefined && record.callId !== call.id;
    return new WritePositions(
      seen,
      isRepetition,
      earlier,
      requested,
      writerOf(ledger, call, seen, requested, secret),
    );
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
      header = header.withWriter(header.writer || this.writer);
      receipts.push(this.seen.writerReceipt(service, header.writer));
      // The whole origin can include other databases, which must not stay with this service.
      if (!isWholeOrigin) receipts.push(...generalReceipts(service, this.seen.newest(header)));
    }

    // A pin lacks the direct reads, and the needless 412 would cost a second approval.
    const requested = this.requested.get(step);
    if (requested) header = this.#restore(requested.withWriter(requested.writer || header.writer), header);
    else if (this.#limit) header = this.#limit.limit(header);
    return { header: header.limitedTo(own), receipts };
  }

  /** Undoes the cluster's shortening of a long header, whose newer general position would hide changes. */
  #restore(requested: PositionHeader, seen: PositionHeader): PositionHeader {
    const { general, direct, writer, versions } = requested;
    const oldest = this.pin?.oldest.filter((each) =>
      general.some((kept) => epochOf(each) === epochOf(kept) && each < kept),
    );
    if (!oldest?.length) return requested;

    const dropped = [...seen.limitedTo(new PositionHeader(general)).direct].filter(
      ([name]) => !direct.has(name),
    );
    return new PositionHeader([...oldest, ...general], new Map([...dropped, ...direct]), writer, versions);
  }

  /** Returns the receipts for the response to a write. */
  receiptsOf(service: string, sent: PositionHeader, received: PositionHeader, isReplay: boolean): string[] {
    // Only a guarded write has a writer, so this was the tool's own read by POST.
    if (!received.writer) return generalReceipts(NO_SERVICE, received.positions);

    const receipts = [];
    if (sent.isEmpty || isReplay) receipts.push(...generalReceipts(service, received.general));
    else if (this.seen.header(service).isEmpty)
      receipts.push(...generalReceipts(NO_SERVICE, received.general));
    else receipts.push(...generalReceipts(service, ofOtherDatabases(received.general, sent.general)));

    // A replay has the writer of the call that first sent the write.
    const isOwn = isReplay ? !this.isRepetition : !sent.writer;
    if (isOwn) receipts.push(this.seen.writerReceipt(service, received.writer));
    return receipts;
  }
}
