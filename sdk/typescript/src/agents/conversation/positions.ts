/** The read positions of a conversation, from its receipts. This module does no I/O. */
import { shortHash } from "../common/calls.js";
import {
  epochOf,
  foreignTo,
  MAX_DIRECT_READS,
  newer,
  older,
  oldestByEpoch,
  PositionHeader,
} from "../../request/position-header.js";
import { Actions } from "../../request/actions.js";
import { urlOf } from "../../request/remembered.js";
import {
  CHANGED,
  DIRECT_VERSION,
  fieldsOf,
  OLDEST,
  POSITION,
  READ,
  receiptOf,
  SAVED,
  WRITER,
  WRITTEN,
} from "../common/receipts.js";
import { tag } from "./versions.js";

/** Stands for the service of a position that can make those of its epoch older, but permits no write. */
export const NO_SERVICE = "";
/** A label has 256 bytes, and this is room for the longest position or three short ones. */
const MAX_PIN_CHARS = 107;

type GeneralRead = [service: string, position: string];
type DirectRead = [position: string, resource: string];

/** Returns a digest of the origin. On a gateway, the host or the first segment selects the upstream. */
export function serviceOf({ protocol, host, pathname }: URL, isGateway: boolean): string {
  const origin = tag(protocol.slice(0, -1), host);
  return isGateway ? `${origin}.${tag(host, pathname.split("/")[1])}` : origin;
}

export function generalReceipts(service: string, positions: readonly string[]): string[] {
  return positions.map((each) => receiptOf(POSITION, service, each));
}

export function readReceipts(service: string, header: PositionHeader): string[] {
  const direct = [...header.direct].flatMap(([name, position]) =>
    directReceipts(service, [position, name], header.versions.get(name)),
  );
  return [...generalReceipts(service, header.general), ...direct];
}

function directReceipts(service: string, read: DirectRead, version?: string): string[] {
  const versioned = version ? [receiptOf(DIRECT_VERSION, ...read, version)] : [];
  return [receiptOf(POSITION, service, ...read), ...versioned];
}

export function withoutWriter(receipts: string[]): string[] {
  return receipts.filter((each) => fieldsOf(each)[0] !== WRITER);
}

/** The positions on which a call's arguments are based: a digest of all, and the oldest of each epoch. */
export class PositionPin {
  constructor(
    readonly digest: string,
    readonly oldest: string[],
  ) {}

  static parse(text = ""): PositionPin | undefined {
    // A position without its terminator was truncated.
    const [digest, ...oldest] = text.split("_");
    return digest ? new PositionPin(digest, oldest.slice(0, -1)) : undefined;
  }

  toString(): string {
    const oldest = this.oldest.map((each) => `${each}_`).join("");
    return `${this.digest}_${oldest.slice(0, MAX_PIN_CHARS)}`;
  }

  limit(header: PositionHeader): PositionHeader {
    const pinned = oldestByEpoch(this.oldest);
    const general = header.general.map((each) => pinned.get(epochOf(each)) ?? foreignTo(each));
    return header.limitedTo(new PositionHeader(general));
  }
}

/** An epoch names one database, so all services that have given its positions share them. */
export class Positions {
  /** Whether a hold has shown writes that came after the conversation's reads. */
  hasLostWriter = false;
  readonly #job: string;
  /** The epochs of each service. */
  readonly #epochs = new Map<string, Set<string>>();
  readonly #oldest = new Map<string, string>();
  readonly #newest = new Map<string, string>();
  /** The latest direct reads, by epoch and resource, in the order of their arrival. */
  readonly #direct = new Map<string, DirectRead>();
  /** The versions of direct reads, by position and resource. */
  readonly #versions = new Map<string, string>();
  readonly #writers = new Map<string, string>();
  readonly #actions = new Actions();
  /** The resource that a read of each path has named. */
  readonly #resources = new Map<string, string>();
  readonly #moved = new Map<string, string>();

  /** `moved` has the new origins of services, whose receipts can name the old ones. */
  constructor(job: string, receipts: Iterable<string> = [], moved: Iterable<[string, string]> = []) {
    for (const [old, current] of moved)
      this.#moved.set(serviceOf(new URL(old), false), serviceOf(new URL(current), false));
    this.#job = shortHash(job).slice(0, 10);
    this.apply(receipts);
  }

  apply(receipts: Iterable<string>): void {
    for (const [kind, ...fields] of [...receipts].map(fieldsOf)) {
      const [job, service, value] = fields;
      if (kind === POSITION) this.#addRead(...fields);
      else if (kind === DIRECT_VERSION) this.#versions.set(fields.slice(0, 2).join(), value);
      else if (kind === WRITTEN) this.#actions.noteWrite(urlOf("", fields[0]));
      else if (kind === CHANGED) this.#noteChanges(...fields);
      else if (kind === READ) this.#noteVersion(fields[1], fields[0]);
      else if (kind === SAVED) this.#noteVersion(fields[0]);
      // A chat that copied these from job to job would never get past an old change.
      else if (kind === OLDEST && job === this.#job) this.#add(service, value);
      else if (kind === WRITER && !job) this.#loseWriter();
      // Two jobs can continue the same messages, and neither sees the writes of the other.
      else if (kind === WRITER && job === this.#job) this.#writers.set(this.#current(service), value);
    }
  }

  #addRead(service: string, position: string, resource: string): void {
    this.#add(service, position, resource);
    // A hold repeats earlier reads without their service.
    if (service !== NO_SERVICE && resource) this.#actions.noteShown("", [resource]);
  }

  #noteChanges(path: string, subject: string, changed: string): void {
    this.#actions.noteChanges(
      urlOf("", path),
      { subject, changed: changed.split("=").filter(Boolean) },
      false,
    );
  }

  #noteVersion(path: string, resource?: string): void {
    const url = urlOf("", path);
    if (resource !== undefined) this.#resources.set(url, resource);
    this.#actions.noteRead(url);
    this.#actions.noteShown(url, []);
  }

  #loseWriter(): void {
    this.#writers.clear();
    this.hasLostWriter = true;
  }

  #current(service: string): string {
    return this.#moved.get(service) ?? service;
  }

  #add(service: string, position: string, resource = ""): void {
    service = this.#current(service);
    const epoch = epochOf(position);
    this.#epochs.set(service, (this.#epochs.get(service) ?? new Set<string>()).add(epoch));
    this.#oldest.set(epoch, older(position, this.#oldest.get(epoch)));
    this.#newest.set(epoch, newer(position, this.#newest.get(epoch)));

    const key = epoch + resource;
    if (!resource || position < (this.#direct.get(key)?.[0] ?? "")) return;
    this.#direct.delete(key);
    this.#direct.set(key, [position, resource]);
  }

  /** Adds the oldest positions of results that may have been trimmed. They permit no further write. */
  recall(earlier: Positions): void {
    for (const [service, position] of earlier.#general())
      this.#add(this.#epochs.has(this.#current(service)) ? service : NO_SERVICE, position);
  }

  #general(): GeneralRead[] {
    const pairs = [...this.#epochs].flatMap(([service, epochs]) =>
      [...epochs].map((each): GeneralRead => [service, this.#oldest.get(each)!]),
    );
    const named = pairs.filter(([service]) => service !== NO_SERVICE).map(([, position]) => position);
    return pairs.filter(([service, position]) => service !== NO_SERVICE || !named.includes(position)).sort();
  }

  /** Returns the oldest first. Long transactions give many reads one position, so their arrival decides. */
  #directReads(): DirectRead[] {
    return [...this.#direct.values()].sort(([a], [b]) => Number(a > b) - Number(a < b));
  }

  hasReadDirectly(resource: string): boolean {
    return [...this.#oldest.keys()].some((epoch) => this.#direct.has(epoch + resource));
  }

  /** Returns whether the conversation has written below a path since it last read it. */
  isOutdated(path: string): boolean {
    return this.#actions.isOutdated(urlOf("", path));
  }

  /** Returns the resources that the conversation has changed since its read of a path. */
  outdatedResources(path: string): string[] {
    return this.#actions.outdatedResources(urlOf("", path), this.#resources.get(urlOf("", path)));
  }

  ofNewEpochs(positions: string[]): string[] {
    return positions.filter((each) => !this.#oldest.has(epochOf(each)));
  }

  /** Returns what a write sends, which is nothing unless the service has given a position. */
  header(service: string, isWholeOrigin = false): PositionHeader {
    service = this.#current(service);
    const prefix = isWholeOrigin ? service.split(".")[0]! : service;
    const epochs = new Set(
      [...this.#epochs].flatMap(([name, each]) => (name.startsWith(prefix) ? [...each] : [])),
    );
    if (epochs.size === 0) return new PositionHeader();

    const direct = new Map<string, string>();
    for (const [position, resource] of this.#directReads()) {
      if (!epochs.has(epochOf(position))) continue;
      direct.delete(resource);
      direct.set(resource, position);
    }
    const writer = this.#writers.get(service) ?? [...this.#writers.values()][0];
    const versions = new Map<string, string>();
    for (const [resource, position] of direct) {
      const version = this.#versions.get([position, resource].join());
      if (version) versions.set(resource, version);
    }
    return new PositionHeader(
      [...epochs].map((each) => this.#oldest.get(each)!).sort(),
      direct,
      writer,
      versions,
    );
  }

  /** Returns the latest positions of a header's epochs. The response to its write is no older. */
  newest(header: PositionHeader): string[] {
    return header.general.map((each) => this.#newest.get(epochOf(each))!);
  }

  writerReceipt(service: string, writer: string): string {
    return receiptOf(WRITER, this.#job, service, writer);
  }

  /** Returns the receipts that keep the oldest positions for the rest of the job. */
  carried(): string[] {
    return this.#general().map((each) => receiptOf(OLDEST, this.#job, ...each));
  }

  /** Returns the receipts for a summary of these reads. It shows no resource in full. */
  report(): string[] {
    return this.#general().map((each) => receiptOf(POSITION, ...each));
  }

  directReceipts(limit = MAX_DIRECT_READS): string[] {
    return this.#directReads()
      .slice(-limit)
      .flatMap((each) => directReceipts(NO_SERVICE, each, this.#versions.get(each.join())));
  }

  /** The oldest position of each epoch, latest epoch first. */
  get oldest(): string[] {
    return [...this.#oldest.values()].sort().reverse();
  }

  pin(): PositionPin | undefined {
    if (this.#oldest.size === 0) return undefined;
    const [oldest, reads] = [this.oldest, this.#directReads().sort()];
    const versions = reads.flatMap((each) => this.#versions.get(each.join()) ?? []);
    return new PositionPin(shortHash(oldest, reads, ...versions).slice(0, 10), oldest);
  }
}
