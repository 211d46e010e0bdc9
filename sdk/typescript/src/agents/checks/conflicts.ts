/** Finds out when a model has read the resources of a conflict again. This module does no I/O. */
import type { CallRecord, Ledger } from "../history/ledger.js";
import { epochOf, oldestByEpoch, type PositionHeader } from "../../request/position-header.js";
import type { Positions } from "../conversation/positions.js";
import { rereadReceipt } from "../history/table.js";
import { tag } from "../conversation/versions.js";

/** A label has 256 bytes. Within an attempt, the other resources must be read too. */
const MAX_STORED_RESOURCES = 8;

export interface PositionConflict {
  resources: string[];
  /** The service, if the write had no position at all. Any read there gives it one. */
  unreadService?: string;
}

/** Returns `Failure.toRead` for an approved write whose route has the resource `own`. */
export function readsBeforeAsking(
  { resources, unreadService }: PositionConflict,
  status: number,
  own: string,
  service: string,
  sent: PositionHeader,
  seen: Positions,
): string[] | undefined {
  // A guard checks that resource before it asks. A gateway, whose services have a second part, asks first.
  const [origin, upstream] = service.split(".");
  const read = seen.header(service, true).direct.get(own) ?? "";
  const mayAsk = !upstream || read > (sent.direct.get(own) ?? [...sent.general].sort().at(-1) ?? "");

  const tags = resources.filter((each) => each !== own || !mayAsk).map((each) => tag(each));
  const needsDirectRead = status === 428 && !unreadService;
  return tags.length > 0
    ? [needsDirectRead ? "" : origin!, ...tags.slice(0, MAX_STORED_RESOURCES)]
    : undefined;
}

/** The conflicts of one attempt, by the receipt that reading again earns. */
export class Conflicts {
  /** The receipts that have been earned. */
  readonly reread = new Set<string>();
  #subjects = new Map<string, string[]>();
  readonly #unread = new Map<string, PositionConflict>();
  /** The subjects on which a conversation with positions had a conflict in an earlier attempt. */
  readonly #earlier = new Set<string>();
  /** The positions that this attempt has been given, in their order. */
  readonly #positions: string[] = [];
  /** For each step with a conflict in this attempt, the number of those positions before it. */
  readonly #starts = new Map<string, number>();

  get hasEarlier(): boolean {
    return this.#earlier.size > 0;
  }

  /** A call that runs again loses its earlier failure, so this retains it. */
  noteEarlier({ records, attempt }: Ledger): void {
    for (const record of records)
      if (record.label.positions && record.isConflict && record.entry.called_in !== attempt)
        for (const subject of record.subjects) this.#earlier.add(subject);
  }

  noteOpen(ledger: Ledger): void {
    const open = ledger
      .openCalls()
      .filter((each) => each.isConflict && each.entry.called_in === ledger.attempt);
    this.#subjects = new Map(open.map((each) => [rereadReceipt(each), each.subjects]));
  }

  notePositions(record: CallRecord, conflict: PositionConflict, seen: Positions): void {
    this.#starts.set(record.step, this.#positions.length);

    // If a resource has no direct read, a stored conversation meets its conflict in every attempt. The
    // model could have given the call up by now, so the job may end, and `finish` returns the call.
    const isRepeated = this.#earlier.has(tag(conflict.resources[0])) && !conflict.unreadService;
    if (isRepeated && !conflict.resources.every((each) => seen.hasReadDirectly(each)))
      this.reread.add(rereadReceipt(record));
    else this.#unread.set(rereadReceipt(record), conflict);
  }

  awaitsRead(record: CallRecord): boolean {
    return this.#unread.has(rereadReceipt(record));
  }

  /** Returns whether repeating a call would ask the approver again, only to meet the same conflict. */
  lacksRead(record: CallRecord, seen: Positions): boolean {
    if (!record.failure.toRead) return false;
    const [origin = "", ...resources] = record.failure.toRead;
    const header = seen.header(origin, true);
    const since = oldestByEpoch(this.#positions.slice(this.#starts.get(record.step)));
    const isNewer = (position: string) =>
      since.has(epochOf(position)) && position >= since.get(epochOf(position))!;

    const direct = new Map([...header.direct].map(([name, position]) => [tag(name), isNewer(position)]));
    const beganLater = origin !== "" && !header.isEmpty && header.general.every(isNewer);
    return this.awaitsRead(record) || !resources.every((each) => direct.get(each) ?? beganLater);
  }

  /** Notes positions that a service has just given. */
  noteNew(positions: Positions): void {
    this.#positions.push(...positions.oldest);
  }

  /** Returns the receipts that a reading call has earned. */
  noteRead(subjects: Set<string>, read: Positions): string[] {
    this.noteNew(read);
    const related = [...this.#subjects]
      .filter(([, own]) => own.some((each) => subjects.has(each)))
      .map(([receipt]) => receipt);
    const earned = related.filter((receipt) => !this.#unread.has(receipt));

    for (const [receipt, { resources, unreadService }] of this.#unread) {
      const left = resources.filter((each) => !read.hasReadDirectly(each));
      // A summary can conflict on a service that gives no positions, where no read is direct.
      const hasReadService =
        unreadService &&
        (read.oldest.length > 0 ? !read.header(unreadService).isEmpty : related.includes(receipt));
      if (left.length > 0 && !hasReadService) {
        this.#unread.set(receipt, { resources: left, unreadService });
      } else {
        this.#unread.delete(receipt);
        earned.push(receipt);
      }
    }

    const receipts = earned.filter((each) => !this.reread.has(each));
    for (const receipt of receipts) this.reread.add(receipt);
    return receipts;
  }
}
