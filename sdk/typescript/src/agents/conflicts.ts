/** Finds out when a model has read the resources of a conflict again. This module does no I/O. */
import type { CallRecord, Ledger } from "./ledger.js";
import type { Positions } from "./positions.js";
import { rereadReceipt } from "./table.js";
import { tag } from "./versions.js";

export interface PositionConflict {
  resources: string[];
  /** The service, if the write had no position at all. Any read there gives it one. */
  unreadService?: string;
}

/** The conflicts of one attempt, by the receipt that reading again earns. */
export class Conflicts {
  /** The receipts that have been earned. */
  readonly reread = new Set<string>();
  #subjects = new Map<string, string[]>();
  readonly #unread = new Map<string, PositionConflict>();
  /** The subjects on which a conversation with positions had a conflict in an earlier attempt. */
  readonly #earlier = new Set<string>();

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

  /** Returns the receipts that a reading call has earned. */
  noteRead(subjects: Set<string>, read: Positions): string[] {
    const earned = [...this.#subjects]
      .filter(([receipt, own]) => !this.#unread.has(receipt) && own.some((each) => subjects.has(each)))
      .map(([receipt]) => receipt);

    for (const [receipt, { resources, unreadService }] of this.#unread) {
      const left = resources.filter((each) => !read.hasReadDirectly(each));
      if (left.length > 0 && (!unreadService || read.header(unreadService).isEmpty)) {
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
