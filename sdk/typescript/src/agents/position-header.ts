/**
 * The header `Ringfence-Read-Position`. This module does no I/O.
 *
 * A position is opaque, except that it starts with its database's epoch, and that positions sort by age.
 */
export const MAX_DIRECT_READS = 64;
const MAX_BYTES = 6000;
/** Of two epochs, one is foreign to the database, so a third would change nothing. */
const MAX_EPOCHS = 2;
/** A position that conflicts with every row. Unlike a local rejection, it lets the target replay a write. */
export const FOREIGN = `${"0".repeat(20)}.${"0".repeat(13)}`;

const ITEM = /^(?:([\w.:@+~/-]+)(?:;(\d{1,19}))?=)?([0-9a-f]{20}\.[0-9a-f]{13}(?:-[0-9a-f]{1,8}){0,8})$/;
const WRITER = /^writer=([0-9a-f]{32})$/;

export function epochOf(position: string): string {
  return position.split(".")[0]!;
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
    return new PositionHeader(this.general, this.direct, writer, this.versions);
  }

  /** Returns a header that is no newer than either for any resource. An empty one stays empty. */
  limitedTo(other: PositionHeader): PositionHeader {
    if (this.isEmpty || other.isEmpty) return this;
    const [oldest] = other.positions.sort();
    const direct = new Map(
      [...this.direct].map(([name, own]) => [name, older(own, other.direct.get(name) ?? oldest)]),
    );

    // Long transactions hold positions back, so a read at an equal one may have seen a later change.
    const versions = [...this.versions].filter(
      ([name, version]) =>
        this.direct.get(name)! < (other.direct.get(name) ?? oldest!) || version === other.versions.get(name),
    );
    return new PositionHeader([...this.general, ...other.positions], direct, this.writer, new Map(versions));
  }

  toString(): string {
    const general = [...oldestByEpoch(this.general).values()].slice(0, MAX_EPOCHS);
    const direct = [...this.direct].slice(-MAX_DIRECT_READS);
    const versioned = direct.filter(([name]) => this.versions.has(name));
    const reads = versioned.map(([name, each]) => `${name};${this.versions.get(name)!}=${each}`);
    reads.push(...direct.map((pair) => pair.join("=")));
    const writer = this.writer ? [`writer=${this.writer}`] : [];
    const text = () => [...general, ...reads, ...writer].join(",");

    // The versions go first. A resource whose read is dropped gets the general positions, which are older.
    while (text().length > MAX_BYTES) reads.shift();
    return text();
  }
}
