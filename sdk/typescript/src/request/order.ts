/**
 * Finds the writes whose read may be older than a write of another task in their run. This module does no I/O.
 *
 * JavaScript has no identity for a task, so the order of requests must show that there are several. A resource is
 * shared once a write follows two reads of it, or a read or a write overlaps a write. That lasts, because no later
 * request shows whose read it builds on. Letting each read pay for one write would lose edits when a task retries.
 *
 * The order cannot tell a task's second save of one read from that of the task which has read since. The reads in a
 * write's async context can, so a resource is also shared once a write's read precedes a write from another read.
 *
 * The URL of an endpoint stands for all of its resources, so counting its reads would make one task conflict with
 * itself. A write there is only shared if it overlaps another, or if its read precedes a write from another read.
 */
import { put, urlsAbove } from "./actions.js";
import type { OrderFacts, DirectRead } from "./remembered.js";

/** The reads of one resource, or of the unknown resource at one URL. */
class ResourceReads {
  resource?: string;
  latest?: DirectRead;
  /** The number of reads since the last write. */
  reads = 0;
  /** The number of writes that have not ended. */
  writing = 0;
  /** The moments at which the last read and the last write ended. */
  readAt = 0;
  writtenAt = 0;
  /** The read in the async context of the last write. */
  writtenFrom?: ReadResult;
  isShared = false;
}

/** The reads from a URL that serves both queries and mutations. */
class EndpointReads extends ResourceReads {
  /** The moment of the read behind the last write that has ended. */
  #lastRead?: number;
  /** The moment at which the last write from any other read ended. */
  #otherWrittenAt = 0;

  /** `readAt` is the moment at which the read behind the write began, if that is known. */
  beginWrite(readAt: number | undefined, tick: () => number): OrderedWrite {
    const writtenAt = readAt === this.#lastRead ? this.#otherWrittenAt : this.writtenAt;
    const isShared = this.writing > 0 || (readAt ?? Infinity) < writtenAt;
    this.writing++;

    const end = () => {
      this.writing--;
      if (readAt !== this.#lastRead) [this.#lastRead, this.#otherWrittenAt] = [readAt, this.writtenAt];
      this.writtenAt = tick();
    };
    return { isShared, end };
  }
}

/** One read of a resource, and the moment at which it began. */
export interface ReadResult {
  readonly of: ResourceReads;
  readonly began: number;
}

/** A request of a step, in the form that a later attempt replays. */
export type OrderEvent = [kind: "read" | "write" | "shared", url: string, resource: string];

/** A running step is one task, so its reads of a resource count as one. */
export class StepOrder {
  readonly events: OrderEvent[] = [];
  /** The moment at which its first read of each resource began. */
  readonly firstReads = new Map<ResourceReads, number>();
}

export interface OrderedWrite extends OrderFacts {
  /** Takes the resource that the response names. */
  end(resource?: string): void;
}

export class RunOrder {
  readonly #byUrl = new Map<string, ResourceReads>();
  readonly #byResource = new Map<string, ResourceReads>();
  readonly #endpoints = new Map<string, EndpointReads>();
  /** The writes that have not ended, and whose resource is not known yet. */
  readonly #unnamedWrites = new Set<{ url: string }>();
  #hasHadTwoReads = false;
  #time = 0;

  /** Returns the next moment in the order of requests. */
  tick(): number {
    return ++this.#time;
  }

  /** `resource` is empty unless the read is direct. Any other read counts only for its own URL. */
  noteRead(
    url: string,
    resource: string,
    read: DirectRead | undefined,
    began: number,
    step?: StepOrder,
  ): ReadResult {
    const atUrl = this.#byUrl.get(url);
    const tracked =
      this.#byResource.get(resource) ??
      (atUrl && !(resource && atUrl.resource) ? atUrl : new ResourceReads());
    put(this.#byUrl, url, tracked);
    if (resource) put(this.#byResource, (tracked.resource = resource), tracked);

    tracked.isShared ||= [tracked, atUrl].some(
      (each) => each && (each.writing > 0 || each.writtenAt > began),
    );
    [tracked.latest, tracked.readAt] = [read, this.tick()];
    if ((step?.firstReads.get(tracked) ?? 0) > tracked.writtenAt) return { of: tracked, began };

    tracked.reads++;
    this.#hasHadTwoReads ||= tracked.reads > 1 && tracked.resource !== undefined;
    step?.firstReads.set(tracked, began);
    step?.events.push([tracked.isShared ? "shared" : "read", url, resource]);
    return { of: tracked, began };
  }

  /** Takes note of a read that has the method of a write. */
  noteQuery(url: string, began: number, step?: StepOrder): ReadResult {
    const tracked = this.#endpoints.get(url) ?? new EndpointReads();
    put(this.#endpoints, url, tracked);
    if ((step?.firstReads.get(tracked) ?? 0) <= tracked.writtenAt) step?.firstReads.set(tracked, began);
    return { of: tracked, began };
  }

  /**
   * `ownReads` is 0 for a function with `rereads`, whose reads are not counted here, and otherwise 1. `inContext` has
   * the reads that precede the write in its async context, oldest first.
   */
  beginWrite(
    url: string,
    method: string,
    ownReads: 0 | 1,
    step?: StepOrder,
    inContext: readonly ReadResult[] = [],
  ): OrderedWrite {
    const endpoint = this.#endpoints.get(url);
    if (endpoint) {
      const readAt =
        step?.firstReads.get(endpoint) ?? inContext.findLast((each) => each.of === endpoint)?.began;
      return endpoint.beginWrite(readAt, () => this.tick());
    }

    const [tracked, began] = [this.#byUrl.get(url) ?? new ResourceReads(), this.tick()];
    put(this.#byUrl, url, tracked);

    // POSTs to a URL without a resource are creates. They can be edits only if each can have a read of its own.
    const isCollection = method === "POST" && !tracked.resource;
    if (isCollection) tracked.reads = 0;
    const hasWriteBelow =
      !isCollection && [...this.#unnamedWrites].some((each) => each.url.startsWith(`${url}/`));
    tracked.isShared ||= tracked.writing > 0 || hasWriteBelow;
    if (isCollection && !this.#hasHadTwoReads) tracked.isShared = false;

    // The first write to `/notes/1/edit` has not yet shown its resource.
    const known = [url, ...urlsAbove(url)]
      .map((each) => this.#byUrl.get(each))
      .find((each) => each?.resource);
    const own = known ?? tracked;
    const result = own.resource || !isCollection ? inContext.findLast((each) => each.of === own) : undefined;
    if (result && result !== own.writtenFrom && result.began < own.writtenAt) own.isShared = true;
    own.writtenFrom = result;

    const isIdle = own.writing + tracked.writing === 0 && !hasWriteBelow;
    const isCurrent = isIdle && (step?.firstReads.get(own) ?? 0) > own.writtenAt;
    const isShared = !isCurrent && (tracked.isShared || own.isShared || (own !== tracked && own.writing > 0));
    const read = tracked.isShared || tracked.reads > 1 ? undefined : tracked.latest;

    noteWrite(tracked, ownReads);
    tracked.writing++;
    const write = { url };
    if (!tracked.resource) this.#unnamedWrites.add(write);
    const end = (resource = "") => {
      tracked.writing--;
      this.#unnamedWrites.delete(write);
      tracked.writtenAt = this.tick();

      const named = this.#byResource.get(resource) ?? tracked;
      if (named !== tracked) {
        named.isShared ||=
          tracked.isShared || named.writing > 0 || Math.max(named.readAt, named.writtenAt) > began;
        noteWrite(named, ownReads);
        named.writtenAt = tracked.writtenAt;
        named.writtenFrom = inContext.findLast((each) => each.of === named);
        put(this.#byUrl, url, named);
      }
      if (named.readAt) step?.events.push([named.isShared ? "shared" : "write", url, named.resource ?? ""]);
    };
    return { isShared, read, end };
  }

  /** A replayed step has its read result without a request. */
  replay([kind, url, resource]: OrderEvent): void {
    if (kind === "write") return this.beginWrite(url, "PUT", 1).end(resource);
    this.noteRead(url, resource, undefined, this.tick());
    if (kind === "shared") this.#byUrl.get(url)!.isShared = true;
  }
}

function noteWrite(tracked: ResourceReads, ownReads: number): void {
  tracked.isShared ||= tracked.reads > ownReads;
  tracked.reads = 0;
}
