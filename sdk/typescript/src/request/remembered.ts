/**
 * Chooses the read positions of a write that has none of its own. This module does no I/O.
 *
 * The SDK cannot tell from which read a program has built a write, so it assumes the run's oldest. A later read may be
 * another task's, or a check whose content the program ignores. It therefore counts only after a 412, and only for
 * the retry of the rejected write. A PUT or PATCH with the rejected body need not be built on that read at all, so it
 * also names the earlier one, and the guard compares the columns.
 *
 * `sdk/vectors/remembered-reads.json` has the rule's cases.
 */
import { randomBytes } from "node:crypto";
import { Actions, put, urlsAbove } from "./actions.js";
import {
  epochOf,
  FOREIGN,
  MAX_DIRECT_READS,
  ofOtherDatabases,
  ofSameDatabase,
  oldestByEpoch,
  PositionHeader,
} from "./position-header.js";

const MAX_RETRIES = 1_000;

export function urlOf(origin: string, path: string): string {
  let end = path.length;
  while (path[end - 1] === "/") end--;
  return origin + path.slice(0, end);
}

export interface DirectRead {
  position: string;
  version?: string;
}
export type DirectReads = Map<string, DirectRead>;
/** The headers on which a step's result can be based, by origin. */
export type Saved = Record<string, string>;

export function directReads({ direct, versions }: PositionHeader): DirectReads {
  return new Map([...direct].map(([name, position]) => [name, { position, version: versions.get(name) }]));
}

/** The resources that a 412 has named, each with the next direct read of it. */
type Named = Map<string, DirectRead | undefined>;

export interface Writer {
  id: string;
  /** Whether a write can have committed with that ID, so that another ID would conflict with it. */
  isUsed?: boolean;
}

/** One line of work. What resolves its conflicts must not resolve those of another. */
export class Reader {
  /** These count for all writes. */
  readonly #refreshed: Named = new Map();
  /** These count for the retry of one write, by method and URL. Other writes may be built on an earlier read. */
  readonly #retries = new Map<string, Named>();
  /** Its latest direct read of each resource. */
  readonly latest: DirectReads = new Map();

  /** Readers that share `writer` do not conflict with each other's writes. */
  constructor(
    public writer: Writer = { id: "" },
    readonly actions = new Actions(),
  ) {}

  refreshedFor(target: string): DirectReads {
    const named = [...this.#refreshed, ...(this.#retries.get(target) ?? [])];
    return new Map(named.flatMap(([name, read]) => (read ? [[name, read] as const] : [])));
  }

  /** Lets the next direct read of each resource refresh it, for one `target` or for all writes. */
  expect(resources: Iterable<string>, target?: string): void {
    const named = target ? (this.#retries.get(target) ?? (new Map() as Named)) : this.#refreshed;
    if (target) put(this.#retries, target, named, MAX_RETRIES);
    for (const name of resources) put(named, name, undefined, 2 * MAX_DIRECT_READS);
  }

  get hasConflicts(): boolean {
    return this.#retries.size > 0;
  }

  copyConflicts(other: Reader): void {
    for (const [target, named] of other.#retries) this.#retries.set(target, new Map(named));
  }

  /** Takes the reads that are expected, and returns them. */
  refresh(reads: DirectReads): DirectReads {
    const taken: DirectReads = new Map();
    for (const [name, read] of reads) put(this.latest, name, read);
    for (const named of [this.#refreshed, ...this.#retries.values()])
      for (const [name, read] of reads) {
        if (!named.has(name) || named.get(name)) continue;
        put(named, name, read, 2 * MAX_DIRECT_READS);
        taken.set(name, read);
      }
    return taken;
  }

  /** Takes note of a success. The next write to that URL may be other work, with an earlier read. */
  useUp(target: string): void {
    this.#retries.delete(target);
  }

  /** Takes the rereads of a replayed step, unless this reader has newer ones. */
  restore(reads: DirectReads): void {
    for (const [name, read] of reads)
      if (read.position >= (this.#refreshed.get(name)?.position ?? ""))
        put(this.#refreshed, name, read, 2 * MAX_DIRECT_READS);
  }

  writerAt(url: string): string {
    return this.actions.writerAt(url) ?? this.writer.id;
  }

  ensureWriter(): string {
    return (this.writer.id ||= randomBytes(16).toString("hex"));
  }
}

class Service {
  readonly epochs = new Set<string>();
  /** The resources that the run has read directly, each with the position of such a read. */
  readonly shown = new Map<string, string>();
}

export interface PendingWrite {
  readonly origin: string;
  readonly url: string;
  /** The method and the URL. */
  readonly target: string;
  readonly reader: Reader;
  /** The positions at the start of the write. A later read cannot have influenced its body. */
  sent: PositionHeader;
  /** For a PUT or PATCH, its URL and the digest of its content. */
  readonly body?: string;
  /** The latest reads from which that body can have been built. */
  seen: DirectReads;
  /** The resources that the task has changed since the read behind that body. */
  readonly outdated: string[];
  isNewWriter: boolean;
}

/** The facts about a write that the order of its run's requests shows. */
export interface OrderFacts {
  /** Whether its read may be older than another task's write. */
  isShared?: boolean;
  /** The only read of its URL on which it can be based. */
  read?: DirectRead;
}

/** The reads of one run. An epoch names one database, so its services share their oldest position. */
export class RememberedReads {
  #oldest = new Map<string, string>();
  readonly #services = new Map<string, Service>();
  /** The resource that a direct read of each URL has shown. */
  readonly #resources = new Map<string, string>();
  /** The PUTs and PATCHes that have got 412, each with the reads from before its first send, and its header. */
  readonly #staleBodies = new Map<string, { seen: DirectReads; sent: PositionHeader }>();
  readonly #restoredWriters = new Set<string>();
  #hasUnknownReads = false;

  #add(origin: string, positions: readonly string[]): Service {
    this.#oldest = oldestByEpoch([...this.#oldest.values(), ...positions]);
    const service = this.#services.get(origin) ?? new Service();
    this.#services.set(origin, service);
    for (const position of positions) service.epochs.add(epochOf(position));
    return service;
  }

  noteRead(origin: string, path: string, read: PositionHeader): void {
    if (read.isEmpty) return;
    const { shown } = this.#add(origin, read.positions);
    for (const [name, position] of read.direct) {
      put(shown, name, position);
      put(this.#resources, urlOf(origin, path), name);
    }
  }

  /** Returns whether a write can be built on a read of its URL. Any other POST is a create or an action. */
  mayReplace(url: string, method: string): boolean {
    return method !== "POST" || this.#resources.has(url);
  }

  begin(
    origin: string,
    path: string,
    reader: Reader,
    method: string,
    digest = "",
    facts: OrderFacts = {},
  ): PendingWrite {
    const [service, url, isPut] = [this.#services.get(origin), urlOf(origin, path), method === "PUT"];
    const write: PendingWrite = {
      origin,
      url,
      target: `${method} ${origin}${path}`,
      reader,
      sent: new PositionHeader(),
      body: (isPut || method === "PATCH") && service ? `${url} ${digest}` : undefined,
      seen: new Map(),
      outdated: isPut && service ? reader.actions.outdatedResources(url, this.#resources.get(url)) : [],
      isNewWriter: facts.isShared === true || (isPut && reader.actions.isOutdated(url)),
    };
    reader.actions.noteWrite(url);
    if (!service) return write;

    const refreshed = reader.refreshedFor(write.target);
    const general = this.#hasUnknownReads ? [FOREIGN] : this.#general(service);
    const bodies = write.body ? this.#readsBehindBody(write, refreshed, general, facts) : undefined;
    write.sent = headerOf(service, general, refreshed, bodies);

    // The route may require a direct read of its own resource.
    const own = [url, ...urlsAbove(url)].map((each) => this.#resources.get(each)).find(Boolean);
    this.#show(write, own ? [own] : []);
    return write;
  }

  /** Returns the positions from which a rejected body was built. A generic retry reads again, and then resends it. */
  #readsBehindBody(
    write: PendingWrite,
    refreshed: DirectReads,
    general: readonly string[],
    facts: OrderFacts,
  ): Map<string, string> {
    const bodies = new Map<string, string>();
    const own = this.#resources.get(write.url);
    const { seen, sent } = this.#staleBodies.get(write.body!) ?? {};
    write.seen = seen ?? new Map(refreshed);
    if (!seen) {
      const latest = own && (write.reader.latest.get(own) ?? facts.read);
      if (latest) write.seen.set(own, latest);
      return bodies;
    }

    // Another ID could excuse the very change for which the body was rejected.
    write.isNewWriter ||= sent!.writer !== write.reader.writerAt(write.url);
    write.outdated.push(...sent!.outdated.filter((each) => !write.outdated.includes(each)));

    for (const [name, reread] of refreshed) {
      // The body does not depend on another row that the handler changes.
      if (own && !`${name}/`.startsWith(`${own}/`)) continue;
      const read = seen.get(name);
      if (read?.version && read.version === reread.version) continue;
      bodies.set(name, read?.position ?? ofSameDatabase(reread.position, general)[0] ?? FOREIGN);
    }
    return bodies;
  }

  /** Returns the run's oldest position of each epoch that this origin has shown. */
  oldestOf(origin: string): string[] {
    const service = this.#services.get(origin);
    return service ? this.#general(service) : [];
  }

  #general({ epochs }: Service): string[] {
    return [...epochs].map((each) => this.#oldest.get(each)!).sort();
  }

  /** Adds the direct reads that a route can require. With the oldest position, they excuse nothing. */
  #show(write: PendingWrite, resources: readonly string[]): void {
    const [{ reader, sent }, { shown }] = [write, this.#services.get(write.origin)!];
    const direct = new Map(sent.direct);
    for (const name of resources.filter((each) => shown.has(each))) {
      const [oldest] = ofSameDatabase(shown.get(name)!, sent.general);
      if (oldest) put(direct, name, direct.get(name) ?? oldest);
    }
    write.sent = new PositionHeader(sent.general, direct, "", sent.versions, write.outdated, sent.bodies);

    // A guard gives a write without an ID a new one. An ID from here would keep the cluster from seeing that every
    // attempt is rejected alike.
    if (write.isNewWriter) return;
    if (write.sent.positions.some((each) => each !== FOREIGN)) reader.ensureWriter();
    write.sent = write.sent.withWriter(reader.writerAt(write.url));
  }

  /** Returns whether to resend the write, whose `sent` has then changed. */
  noteRejection(write: PendingWrite, error: string | undefined, resources: readonly string[]): boolean {
    if (error === "stale_version") {
      write.reader.expect(resources, write.target);
      if (write.body) put(this.#staleBodies, write.body, { seen: write.seen, sent: write.sent });
    }
    if (error !== "precondition_required" || write.sent.isEmpty) return false;

    const before = String(write.sent);
    this.#show(write, resources);
    return String(write.sent) !== before;
  }

  noteSuccess(write: PendingWrite, received: PositionHeader, isReplay: boolean): void {
    const { origin, url, target, reader, sent, body, isNewWriter } = write;
    reader.useUp(target);
    if (body) this.#staleBodies.delete(body);
    if (isNewWriter && !isReplay && reader.actions.isOutdated(url))
      reader.actions.noteSave(url, received.writer);
    this.noteWritten(origin, reader, sent, received, isReplay || isNewWriter);
  }

  /**
   * The response to a create shows the new row, so it counts as a read. `isAnothers` is whether its writer ID can be
   * that of other work, as in a replay.
   */
  noteWritten(
    origin: string,
    reader: Reader,
    sent: PositionHeader,
    received: PositionHeader,
    isAnothers: boolean,
  ): void {
    if (received.general.length === 0) return;
    // For a database from which the write had a position, the response only repeats that.
    this.#add(origin, ofOtherDatabases(received.general, this.#services.has(origin) ? sent.positions : []));
    if (isAnothers) return;
    reader.writer.id ||= received.writer;
    reader.writer.isUsed ||= reader.writer.id === received.writer;
  }

  /**
   * Continues from a write of this run, such as a step's write whose response was lost. Its row is own work, but any
   * edit since its position is not. Without a `reader`, the write counts as another writer's, as it did when it was sent.
   */
  noteOwnWrite(origin: string, received: PositionHeader, reader?: Reader): void {
    if (received.general.length === 0) return;
    this.#add(origin, received.general);
    if (reader && received.writer && !reader.writer.isUsed)
      Object.assign(reader.writer, { id: received.writer, isUsed: true });
  }

  /** `refreshed` has the rereads of the step. */
  save(reader: Reader, refreshed: DirectReads): Saved {
    const text = (service: Service) =>
      String(headerOf(service, this.#general(service), refreshed).withWriter(reader.ensureWriter()));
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
      Object.assign(reader.writer, { id: header.writer, isUsed: header.writer !== "" });
      this.#restoredWriters.add(header.writer);
    }
  }
}

function headerOf(
  { epochs }: Service,
  general: readonly string[],
  reads: DirectReads,
  bodies?: ReadonlyMap<string, string>,
): PositionHeader {
  const [direct, versions] = [new Map<string, string>(), new Map<string, string>()];
  for (const [name, { position, version }] of reads) {
    if (!epochs.has(epochOf(position))) continue;
    direct.set(name, position);
    if (version) versions.set(name, version);
  }
  return new PositionHeader(general, direct, "", versions, [], bodies);
}
