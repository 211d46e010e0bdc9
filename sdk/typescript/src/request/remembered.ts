/**
 * Chooses the read positions of a write that has none of its own. This module does no I/O.
 *
 * The SDK cannot tell from which read a program has built a write, so it assumes the run's oldest. A later read may be
 * another task's, or a check whose content the program ignores. It therefore counts only after a 412, and only for
 * the retry of the rejected write.
 * `sdk/vectors/remembered-reads.json` has the rule's cases.
 */
import { randomBytes } from "node:crypto";
import { epochOf, FOREIGN, MAX_DIRECT_READS, oldestByEpoch, PositionHeader } from "./position-header.js";

/** A read that is evicted must be made again. */
const MAX_SHOWN = 10_000;
const MAX_RETRIES = 1_000;

export function put<T>(entries: Map<string, T>, name: string, value: T, limit = MAX_SHOWN): void {
  entries.delete(name);
  entries.set(name, value);
  if (entries.size > limit) entries.delete(entries.keys().next().value!);
}

export type DirectReads = Map<string, { position: string; version?: string }>;
/** The headers on which a step's result can be based, by origin. */
export type Saved = Record<string, string>;

export function directReads({ direct, versions }: PositionHeader): DirectReads {
  return new Map([...direct].map(([name, position]) => [name, { position, version: versions.get(name) }]));
}

/** The resources that a 412 has named, each with the next direct read of it. */
type Named = Map<string, ReturnType<DirectReads["get"]>>;

/** One line of work. What resolves its conflicts must not resolve those of another. */
export class Reader {
  /** These count for all writes. */
  readonly #renewed: Named = new Map();
  /** These count for the retry of one write, by method and URL. Other writes may be built on an earlier copy. */
  readonly #retries = new Map<string, Named>();

  /** Readers that share `writer` do not conflict with each other's writes. */
  constructor(public writer = { id: "" }) {}

  renewedFor(target: string): DirectReads {
    const named = [...this.#renewed, ...(this.#retries.get(target) ?? [])];
    return new Map(named.flatMap(([name, read]) => (read ? [[name, read] as const] : [])));
  }

  /** Lets the next direct read of each resource renew it, for one `target` or for all writes. */
  expect(resources: Iterable<string>, target?: string): void {
    const named = target ? (this.#retries.get(target) ?? (new Map() as Named)) : this.#renewed;
    if (target) put(this.#retries, target, named, MAX_RETRIES);
    for (const name of resources) put(named, name, undefined, 2 * MAX_DIRECT_READS);
  }

  /** Takes the reads that are expected, and returns them. */
  renew(reads: DirectReads): DirectReads {
    const taken: DirectReads = new Map();
    for (const named of [this.#renewed, ...this.#retries.values()])
      for (const [name, read] of reads) {
        if (!named.has(name) || named.get(name)) continue;
        put(named, name, read, 2 * MAX_DIRECT_READS);
        taken.set(name, read);
      }
    return taken;
  }

  /** Takes note of a success. The next write to that URL may be other work, with an earlier copy. */
  useUp(target: string): void {
    this.#retries.delete(target);
  }

  /** Takes the renewals of a replayed step, unless this reader has newer ones. */
  restore(reads: DirectReads): void {
    for (const [name, read] of reads)
      if (read.position >= (this.#renewed.get(name)?.position ?? ""))
        put(this.#renewed, name, read, 2 * MAX_DIRECT_READS);
  }

  ensureWriter(): string {
    return (this.writer.id ||= randomBytes(16).toString("hex"));
  }
}

class Service {
  readonly epochs = new Set<string>();
  /** Whether a write has got 428. Until then, one that only creates rows is sent without a position. */
  needsPositions = false;
  /** The resources that the run has read directly. */
  readonly shown = new Map<string, true>();
  /** By path, those that the run has found, and of whose deletion it cannot have learned since. */
  readonly found = new Map<string, string>();
}

export interface PendingWrite {
  readonly origin: string;
  /** The method and the URL. */
  readonly target: string;
  readonly reader: Reader;
  /** The positions at the start of the write. A later read cannot have influenced its body. */
  basis: PositionHeader;
  sent: PositionHeader;
}

/** The reads of one run. An epoch names one database, so its services share their oldest position. */
export class RememberedReads {
  #oldest = new Map<string, string>();
  readonly #services = new Map<string, Service>();
  readonly #restoredWriters = new Set<string>();
  #hasUnknownReads = false;

  #add(origin: string, positions: readonly string[]): Service {
    this.#oldest = oldestByEpoch([...this.#oldest.values(), ...positions]);
    const service = this.#services.get(origin) ?? new Service();
    this.#services.set(origin, service);
    for (const position of positions) service.epochs.add(epochOf(position));
    return service;
  }

  noteRead(origin: string, path: string, status: number, read: PositionHeader): void {
    if (read.isEmpty) return;
    const { shown, found } = this.#add(origin, read.positions);

    // A list can show that a row is gone.
    if (read.direct.size === 0) found.clear();
    for (const name of read.direct.keys()) {
      put(shown, name, true);
      if (status === 200) put(found, path, name);
      else for (const [at, each] of found) if (each === name) found.delete(at);
    }
  }

  /** Takes note of a write with its own position or version, which may delete a row. */
  noteOwnCondition(origin: string): void {
    this.#services.get(origin)?.found.clear();
  }

  begin(origin: string, path: string, reader: Reader, method: string): PendingWrite {
    const [service, target] = [this.#services.get(origin), `${method} ${origin}${path}`];
    if (!service) return { origin, target, reader, basis: new PositionHeader(), sent: new PositionHeader() };

    const found = service.found.get(path);
    const general = this.#hasUnknownReads ? [FOREIGN] : this.#general(service);
    const basis = showing(headerOf(service, general, reader.renewedFor(target)), found ? [found] : []);
    const write = { origin, target, reader, basis, sent: new PositionHeader().withWriter(reader.writer.id) };

    // A row that the run has found gets a position at once, because its upsert after a deletion gets no 428.
    if (service.needsPositions || found) sendBasis(write);
    return write;
  }

  #general({ epochs }: Service): string[] {
    return [...epochs].map((each) => this.#oldest.get(each)!).sort();
  }

  /** Returns whether to resend the write, whose `sent` has then changed. */
  noteRejection(write: PendingWrite, error: string | undefined, resources: readonly string[]): boolean {
    if (error === "stale_version") write.reader.expect(resources, write.target);
    if (write.basis.isEmpty) return false;

    const [service, before] = [this.#services.get(write.origin)!, String(write.sent)];
    if (error === "precondition_required" && resources.length > 0) {
      service.needsPositions = true;
      const shown = resources.filter((name) => service.shown.has(name));
      write.basis = showing(write.basis, shown);
      sendBasis(write);
    } else if (error === "approval_required") {
      // An approval can be requested before the handler has run, and must be bound to the positions.
      sendBasis(write);
    }
    return String(write.sent) !== before;
  }

  /** The response to a create shows the new row, so it counts as a read. */
  noteWritten(
    origin: string,
    reader: Reader,
    sent: PositionHeader,
    received: PositionHeader,
    isReplay: boolean,
  ): void {
    if (received.general.length === 0) return;
    // Otherwise the response repeats the position that was sent.
    if (sent.isEmpty || !this.#services.has(origin)) this.#add(origin, received.general);
    // A replay can have the writer of another task or attempt.
    if (!isReplay) reader.writer.id ||= received.writer;
  }

  /** `renewed` has the renewals of the step. */
  save(reader: Reader, renewed: DirectReads): Saved {
    const text = (service: Service) =>
      String(headerOf(service, this.#general(service), renewed).withWriter(reader.ensureWriter()));
    return Object.fromEntries([...this.#services].map(([origin, service]) => [origin, text(service)]));
  }

  /** Continues from a replayed result. Without `saved`, its reads can be of any age. */
  restore(reader: Reader, saved: Saved | undefined): void {
    this.#hasUnknownReads ||= !saved;
    for (const [origin, text] of Object.entries(saved ?? {})) {
      const header = PositionHeader.parse(text);
      if (header.general.length === 0) continue;
      this.#add(origin, header.general);
      reader.restore(directReads(header));

      // Two tasks with one ID would not conflict with each other.
      if (reader.writer.id || this.#restoredWriters.has(header.writer)) continue;
      reader.writer.id = header.writer;
      this.#restoredWriters.add(header.writer);
    }
  }
}

function sendBasis(write: PendingWrite): void {
  // A random ID would keep the cluster from seeing that every attempt is rejected alike.
  if (write.basis.positions.some((each) => each !== FOREIGN)) write.reader.ensureWriter();
  write.sent = write.basis.withWriter(write.reader.writer.id);
}

function headerOf({ epochs }: Service, general: readonly string[], reads: DirectReads): PositionHeader {
  const [direct, versions] = [new Map<string, string>(), new Map<string, string>()];
  for (const [name, { position, version }] of reads) {
    if (!epochs.has(epochOf(position))) continue;
    direct.set(name, position);
    if (version) versions.set(name, version);
  }
  return new PositionHeader(general, direct, "", versions);
}

/** Adds the direct reads that a route can require. With the oldest position, they excuse nothing. */
function showing(header: PositionHeader, resources: readonly string[]): PositionHeader {
  const direct = new Map(header.direct);
  for (const name of resources) put(direct, name, direct.get(name) ?? header.general[0]!);
  return new PositionHeader(header.general, direct, "", header.versions);
}
