/**
 * Finds the writes whose copy may be older than a write of another task in their run. This module does no I/O.
 *
 * JavaScript has no identity for a task, so the order of requests must show that there are several. A resource is
 * shared once a write follows two reads of it, or a read or a write overlaps a write. That lasts, because no later
 * request shows whose copy it has. Letting each read pay for one write would lose edits when a task retries.
 *
 * The order cannot tell a task's second save of one copy from that of the task which has read since. The reads in a
 * write's async context can, so a resource is also shared once a write's read precedes a write from another copy.
 *
 * The URL of an endpoint stands for all of its resources, so counting its reads would make one task conflict with itself.
 * A write there is only shared if it overlaps another, or if its read precedes a write from another copy.
 */
import { put, urlsAbove } from "./actions.js";
import type { CopyFacts, DirectRead } from "./remembered.js";

/** The copies of one resource, or of the unknown resource at one URL. */
class Copies {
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
  writtenFrom?: Copy;
  isShared = false;
}

/** The copies from a URL that serves both queries and mutations. */
class EndpointCopies extends Copies {
  /** The moment of the read behind the last write that has ended. */
  #lastRead?: number;
  /** The moment at which the last write from any other read ended. */
  #otherWrittenAt = 0;

  /** `readAt` is the moment at which the read behind the write began, if that is known. */
  beginWrite(readAt: number | undefined, tick: () => number): CopyWrite {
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
export interface Copy {
  readonly of: Copies;
  readonly began: number;
}

/** A request of a step, in the form that a later attempt replays. */
export type CopyEvent = [kind: "read" | "write" | "shared", url: string, resource: string];

/** A running step is one task, so its reads of a resource make one copy. */
export class StepCopies {
  readonly events: CopyEvent[] = [];
  /** The moment at which its first read of each resource began. */
  readonly firstReads = new Map<Copies, number>();
}

export interface CopyWrite extends CopyFacts {
  /** Takes the resource that the response names. */
  end(resource?: string): void;
}

export class RunCopies {
  readonly #byUrl = new Map<string, Copies>();
  readonly #byResource = new Map<string, Copies>();
  readonly #endpoints = new Map<string, EndpointCopies>();
  /** The writes that have not ended, and whose resource is not known yet. */
  readonly #unnamedWrites = new Set<{ url: string }>();
  #hasHadTwoCopies = false;
  #time = 0;

  /** Returns the next moment in the order of requests. */
  tick(): number {
    return ++this.#time;
  }

  /** `resource` is empty unless the read is direct. Any other read is a copy only of its own URL. */
  noteRead(
    url: string,
    resource: string,
    read: DirectRead | undefined,
    began: number,
    step?: StepCopies,
  ): Copy {
    const atUrl = this.#byUrl.get(url);
    const copies =
      this.#byResource.get(resource) ?? (atUrl && !(resource && atUrl.resource) ? atUrl : new Copies());
    put(this.#byUrl, url, copies);
    if (resource) put(this.#byResource, (copies.resource = resource), copies);

    copies.isShared ||= [copies, atUrl].some((each) => each && (each.writing > 0 || each.writtenAt > began));
    [copies.latest, copies.readAt] = [read, this.tick()];
    if ((step?.firstReads.get(copies) ?? 0) > copies.writtenAt) return { of: copies, began };

    copies.reads++;
    this.#hasHadTwoCopies ||= copies.reads > 1 && copies.resource !== undefined;
    step?.firstReads.set(copies, began);
    step?.events.push([copies.isShared ? "shared" : "read", url, resource]);
    return { of: copies, began };
  }

  /** Takes note of a read that has the method of a write. */
  noteQuery(url: string, began: number, step?: StepCopies): Copy {
    const copies = this.#endpoints.get(url) ?? new EndpointCopies();
    put(this.#endpoints, url, copies);
    if ((step?.firstReads.get(copies) ?? 0) <= copies.writtenAt) step?.firstReads.set(copies, began);
    return { of: copies, began };
  }

  /**
   * `ownCopies` is 0 for a function with `rereads`, whose reads are not counted here, and otherwise 1. `inContext` has the
   * reads that precede the write in its async context, oldest first.
   */
  beginWrite(
    url: string,
    method: string,
    ownCopies: 0 | 1,
    step?: StepCopies,
    inContext: readonly Copy[] = [],
  ): CopyWrite {
    const endpoint = this.#endpoints.get(url);
    if (endpoint) {
      const readAt =
        step?.firstReads.get(endpoint) ?? inContext.findLast((each) => each.of === endpoint)?.began;
      return endpoint.beginWrite(readAt, () => this.tick());
    }

    const [copies, began] = [this.#byUrl.get(url) ?? new Copies(), this.tick()];
    put(this.#byUrl, url, copies);

    // POSTs to a URL without a resource are creates. They can be edits only if each can have a copy of its own.
    const isCollection = method === "POST" && !copies.resource;
    if (isCollection) copies.reads = 0;
    const hasWriteBelow =
      !isCollection && [...this.#unnamedWrites].some((each) => each.url.startsWith(`${url}/`));
    copies.isShared ||= copies.writing > 0 || hasWriteBelow;
    if (isCollection && !this.#hasHadTwoCopies) copies.isShared = false;

    // The first write to `/notes/1/edit` has not yet shown its resource.
    const known = [url, ...urlsAbove(url)]
      .map((each) => this.#byUrl.get(each))
      .find((each) => each?.resource);
    const own = known ?? copies;
    const copy = own.resource || !isCollection ? inContext.findLast((each) => each.of === own) : undefined;
    if (copy && copy !== own.writtenFrom && copy.began < own.writtenAt) own.isShared = true;
    own.writtenFrom = copy;

    const isIdle = own.writing + copies.writing === 0 && !hasWriteBelow;
    const isCurrent = isIdle && (step?.firstReads.get(own) ?? 0) > own.writtenAt;
    const isShared = !isCurrent && (copies.isShared || own.isShared || (own !== copies && own.writing > 0));
    const read = copies.isShared || copies.reads > 1 ? undefined : copies.latest;

    noteWrite(copies, ownCopies);
    copies.writing++;
    const write = { url };
    if (!copies.resource) this.#unnamedWrites.add(write);
    const end = (resource = "") => {
      copies.writing--;
      this.#unnamedWrites.delete(write);
      copies.writtenAt = this.tick();

      const named = this.#byResource.get(resource) ?? copies;
      if (named !== copies) {
        named.isShared ||=
          copies.isShared || named.writing > 0 || Math.max(named.readAt, named.writtenAt) > began;
        noteWrite(named, ownCopies);
        named.writtenAt = copies.writtenAt;
        named.writtenFrom = inContext.findLast((each) => each.of === named);
        put(this.#byUrl, url, named);
      }
      if (named.readAt) step?.events.push([named.isShared ? "shared" : "write", url, named.resource ?? ""]);
    };
    return { isShared, read, end };
  }

  /** A replayed step has its copy without a request. */
  replay([kind, url, resource]: CopyEvent): void {
    if (kind === "write") return this.beginWrite(url, "PUT", 1).end(resource);
    this.noteRead(url, resource, undefined, this.tick());
    if (kind === "shared") this.#byUrl.get(url)!.isShared = true;
  }
}

function noteWrite(copies: Copies, ownCopies: number): void {
  copies.isShared ||= copies.reads > ownCopies;
  copies.reads = 0;
}
