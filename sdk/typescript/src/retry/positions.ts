/**
 * Chooses the read positions of a write in `retryOnConflict`. This module does no I/O.
 *
 * The write passes if no other writer has changed its rows since the function first read. So every resource gets the
 * position of that first read, however late the function has read the resource itself.
 *
 * `sdk/vectors/remembered-reads.json` has the rule's cases.
 */
import {
  CHECKED_READS,
  FOREIGN,
  isOfDatabases,
  ofSameDatabase,
  oldestByEpoch,
  PositionHeader,
} from "../request/position-header.js";
import { type DirectRead, type DirectReads, directReads, type Saved } from "../request/remembered.js";

/** The stored positions of a step that has returned a value without a write. They can be missing. */
export type Draft = Saved | undefined;

/** Why another call of the function cannot resolve a conflict. */
export type Final = "draft" | "unread";

export interface Choice {
  /** Empty if the run has read nothing from the origin, and null if the function's direct reads do not fit. */
  header: string | null;
  final?: Final;
}

interface Read {
  header: PositionHeader;
  /** The moments of the request and of its response. */
  began: number;
  ended: number;
}

/** The reads of one call of the function. */
export class TryPositions {
  readonly #reads: Read[] = [];

  constructor(private readonly writer: string) {}

  noteRead(header: PositionHeader, began: number, ended: number): void {
    if (!header.isEmpty) this.#reads.push({ header, began, ended });
  }

  /** `ofRun` has the run's oldest position of each epoch of the write's origin. */
  choose(ofRun: readonly string[], drafts: readonly Draft[]): Choice {
    const isRelevant = (position: string) => isOfDatabases(position, ofRun);
    const read = this.#reads
      .flatMap(({ header }) => header.positions)
      .filter(isRelevant)
      .sort();
    const ofUnread = ofRun.filter((each) => ofSameDatabase(each, read).length === 0);
    const drafted = merge(drafts, isRelevant);

    const shown = this.#directReads(isRelevant);
    const onlyDrafted = [...drafted.direct].filter(([name]) => !shown.has(name));
    const [direct, versions] = [new Map<string, string>(), new Map<string, string>()];
    for (const [name, each] of [...onlyDrafted, ...shown]) {
      const { position, version } = olderRead(each, read, drafted.direct.get(name), drafted.general);
      direct.set(name, position);
      if (version) versions.set(name, version);
    }

    const general = [...oldestByEpoch([...read, ...ofUnread, ...drafted.general]).values()];
    const final = drafted.general.length > 0 ? "draft" : read.length === 0 ? "unread" : undefined;
    return { header: this.#format(new PositionHeader(general, direct, "", versions), shown.size > 0), final };
  }

  #format(header: PositionHeader, isChecked: boolean): string | null {
    if (header.isEmpty) return "";
    const text = String(header.withWriter(this.writer));
    if (!isChecked) return text;

    // The guard would not check a read that has been dropped.
    if (PositionHeader.parse(text).direct.size < header.direct.size) return null;
    return text.replace(/,writer=\w+$/, `,${CHECKED_READS}$&`);
  }

  /** Returns the first direct read of each resource. */
  #directReads(isRelevant: (position: string) => boolean): DirectReads {
    const shown: DirectReads = new Map();
    for (const read of this.#reads)
      for (const [name, { position, version }] of directReads(read.header))
        if (isRelevant(position) && !shown.has(name))
          shown.set(name, {
            position,
            version: version && this.#isFirst(read, position) ? version : undefined,
          });
    return shown;
  }

  /** The version of any later read could excuse a change that an earlier one has missed. */
  #isFirst(read: Read, position: string): boolean {
    return this.#reads.every(
      (other) =>
        other === read ||
        other.began > read.ended ||
        ofSameDatabase(position, other.header.positions).length === 0,
    );
  }
}

function merge(
  drafts: readonly Draft[],
  isRelevant: (position: string) => boolean,
): { general: string[]; direct: DirectReads } {
  const headers = drafts
    .flatMap((draft) => Object.values(draft ?? {}))
    .map((text) => PositionHeader.parse(text));
  const general = headers.flatMap((header) => header.general).filter(isRelevant);
  if (drafts.includes(undefined)) general.push(FOREIGN);

  const direct: DirectReads = new Map();
  for (const [name, read] of headers.flatMap((header) => [...directReads(header)])) {
    const other = direct.get(name);
    if (isRelevant(read.position) && (!other || read.position < other.position)) direct.set(name, read);
  }
  return { general: general.sort(), direct };
}

/**
 * Returns the older of the function's and the drafts' positions for the resource of `read`. Both lists are sorted. The
 * run's oldest position has no part in this, or a draft that has run again would still conflict.
 */
function olderRead(
  read: DirectRead,
  own: readonly string[],
  reread: DirectRead | undefined,
  drafted: readonly string[],
): DirectRead {
  const [first = read.position] = ofSameDatabase(read.position, own);
  const [oldest] = ofSameDatabase(read.position, drafted);
  const limit = reread ?? (oldest === undefined ? undefined : { position: oldest });
  if (limit) return limit.position <= first ? limit : { position: first };
  return first === read.position ? read : { position: first };
}
