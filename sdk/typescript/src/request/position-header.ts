/**
 * The header `Ringfence-Read-Position`. This module does no I/O.
 *
 * A position is opaque, except that it starts with an epoch that names its database, and that the positions of one
 * database sort by age.
 */
export const READ_POSITION = "Ringfence-Read-Position";
/** The item with which a guard also checks the resources that the write has only read. */
export const CHECKED_READS = "reads=checked";
export const MAX_DIRECT_READS = 64;
const MAX_BYTES = 6000;
/** Beside many open transactions, only a version resolves a conflict. So the latest ones have room of their own. */
const KEPT_VERSIONS = 8;
const MAX_BYTES_WITH_KEPT_VERSIONS = 8000;
/** A guard accepts 8,192 bytes, but the same limit of common servers includes the header's name. */
const MAX_JOINED_BYTES = 8160;
/** Of a database's two epochs, one has ended, so a third would change nothing. */
const MAX_EPOCHS = 2;
/** A database whose positions are dropped finds a conflict on every row without a direct read. */
const MAX_GENERAL = 16;
const MAX_OUTDATED_BYTES = 2048;
/** A position that conflicts with every row. Unlike a local rejection, it lets the target replay a write. */
export const FOREIGN = `${"0".repeat(20)}.${"0".repeat(13)}`;

const ITEM = /^(?:([\w.:@+~/-]+)(?:;(\d{1,19}))?=)?([0-9a-f]{20}\.[0-9a-f]{13}(?:-[0-9a-f]{1,8}){0,8})$/;
const WRITER = /^writer=([0-9a-f]{32})$/;

export function epochOf(position: string): string {
  return position.split(".")[0]!;
}

/** Returns the ID of a position's database. It is empty if the position counts for every database. */
function databaseOf(position: string): string {
  return position >= "8" ? position.slice(11, 15) : "";
}

export function ofSameDatabase(position: string, others: readonly string[]): string[] {
  const database = databaseOf(position);
  return others.filter((each) => !database || ["", database].includes(databaseOf(each)));
}

/** Returns whether a position has the epoch or the database ID of one of these. */
export function isOfDatabases(position: string, known: readonly string[]): boolean {
  const [epoch, database] = [epochOf(position), databaseOf(position)];
  return known.some((each) => epochOf(each) === epoch || (database !== "" && databaseOf(each) === database));
}

export function ofOtherDatabases(positions: readonly string[], known: readonly string[]): string[] {
  const databases = new Set(known.map(databaseOf));
  return positions.filter((each) => !databases.has(databaseOf(each)));
}

/** Returns a position that conflicts with every row in the database of this one. */
export function foreignTo(position: string): string {
  const database = databaseOf(position);
  return database ? `8${FOREIGN.slice(1, 11)}${database}${FOREIGN.slice(15)}` : FOREIGN;
}

export function older(position: string, other = position): string {
  return position < other ? position : other;
}

export function newer(position: string, other = position): string {
  return position > other ? position : other;
}

export function oldestByEpoch(positions: readonly string[]): Map<string, string> {
  const oldest = new Map<string, string>();
  for (const position of [...positions].sort())
    if (!oldest.has(epochOf(position))) oldest.set(epochOf(position), position);
  return oldest;
}

export class PositionHeader {
  constructor(
    /** The positions for every resource without a direct read. */
    readonly general: readonly string[] = [],
    /** The positions of direct reads by resource, oldest read first. */
    readonly direct: ReadonlyMap<string, string> = new Map(),
    readonly writer = "",
    /** The versions that those direct reads have seen. A resource that still has one does not conflict. */
    readonly versions: ReadonlyMap<string, string> = new Map(),
    /** The resources of which the writer has no current copy, because of its own changes, oldest first. */
    readonly outdated: readonly string[] = [],
    /** The older positions on which a rejected body was first sent, by resource. Each needs a direct read. */
    readonly bodies: ReadonlyMap<string, string> = new Map(),
  ) {}

  static parse(text: string): PositionHeader {
    const general: string[] = [];
    const direct = new Map<string, string>();
    const stated: [resource: string, version: string, position: string][] = [];
    let writer = "";
    for (const item of text.split(",").map((each) => each.trim())) {
      const [, resource, version, position] = ITEM.exec(item) ?? [];
      if (!position) writer = WRITER.exec(item)?.[1] ?? writer;
      else if (version) stated.push([resource!, version, position]);
      else if (resource) direct.set(resource, position);
      else general.push(position);
    }

    const versions = new Map(stated.map(([name, version]) => [name, version]));
    for (const [name, version, position] of stated)
      if (position !== direct.get(name) || version !== versions.get(name)) versions.delete(name);
    return new PositionHeader(general, direct, writer, versions);
  }

  get positions(): string[] {
    return [...this.general, ...this.direct.values()];
  }

  get isEmpty(): boolean {
    return this.positions.length === 0;
  }

  withWriter(writer: string): PositionHeader {
    return new PositionHeader(this.general, this.direct, writer, this.versions, this.outdated, this.bodies);
  }

  withOutdated(outdated: readonly string[]): PositionHeader {
    return new PositionHeader(this.general, this.direct, this.writer, this.versions, outdated, this.bodies);
  }

  /** Returns a header that is no newer than either for any resource. An empty one stays empty. */
  limitedTo(other: PositionHeader): PositionHeader {
    if (this.isEmpty || other.isEmpty) return this;

    const [direct, versions] = [new Map<string, string>(), new Map<string, string>()];
    for (const [name, own] of this.direct) {
      const limits = ofSameDatabase(own, other.positions).sort();
      const limit = limits.find((each) => each === other.direct.get(name)) ?? limits[0];
      direct.set(name, older(own, limit));

      // Long transactions hold positions back, so a read at an equal one may have seen a later change.
      const version = this.versions.get(name);
      if (version && (!limit || own < limit || version === other.versions.get(name)))
        versions.set(name, version);
    }
    return new PositionHeader([...this.general, ...other.positions], direct, this.writer, versions);
  }

  toString(): string {
    const general: string[] = [];
    for (const position of oldestByEpoch(this.general).values()) {
      const epochs = general.filter((each) => databaseOf(each) === databaseOf(position));
      if (epochs.length < MAX_EPOCHS && general.length < MAX_GENERAL) general.push(position);
    }

    // No resource has the version 0.
    const outdated = this.outdated.slice(-MAX_DIRECT_READS).map((name) => `${name};0=${FOREIGN}`);
    while (outdated.join(",").length > MAX_OUTDATED_BYTES) outdated.shift();

    const direct = [...this.direct].slice(-MAX_DIRECT_READS);
    const writer = this.writer ? [`writer=${this.writer}`] : [];
    const reads = () => [
      ...direct.map((pair) => pair.join("=")),
      ...direct.flatMap(([name]) =>
        this.bodies.has(name) ? [`${name};body=${this.bodies.get(name)!}`] : [],
      ),
    ];
    const text = (versions: string[]) =>
      [...general, ...versions, ...outdated, ...reads(), ...writer].join(",");

    // A resource whose read is dropped gets the general positions, which are older.
    while (text([]).length > MAX_BYTES) direct.shift();

    const versions: string[] = [];
    let size = text([]).length;
    for (const [name, position] of direct.filter(([name]) => this.versions.has(name)).reverse()) {
      const item = `${name};${this.versions.get(name)!}=${position}`;
      size += item.length + 1;
      if (size > (versions.length < KEPT_VERSIONS ? MAX_BYTES_WITH_KEPT_VERSIONS : MAX_BYTES)) break;
      versions.unshift(item);
    }
    return text(versions);
  }
}

/** Returns whether an item states a version of its resource. */
export function isVersion(item: string): boolean {
  return /;\d+=/.test(item);
}

/** Removes the items that concern only one request, so that the rest can be stored with a request for approval. */
export function withoutRequestItems(text: string): string {
  const isKept = (item: string) => item.trim() !== CHECKED_READS && !item.includes(";body=");
  return text.split(",").filter(isKept).join(",");
}

/** Drops the first versions of a program's own header until it fits. A version only excuses a conflict. */
export function shortenJoined(text: string): string {
  if (text.length <= MAX_JOINED_BYTES) return text;

  let items = [...new Set(text.split(",").map((each) => each.trim()))];
  // Two versions of a resource void each other, so they go together.
  for (const prefix of items.filter(isVersion).map((item) => `${item.split(";")[0]!};`))
    if (items.join(",").length > MAX_JOINED_BYTES)
      items = items.filter((item) => !(item.startsWith(prefix) && isVersion(item)));
  return items.join(",");
}
