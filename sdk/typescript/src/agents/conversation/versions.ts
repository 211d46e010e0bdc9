/** The versions that a conversation has read, from its receipts. This module does no I/O. */
import { shortHash } from "../common/calls.js";
import { ADVANCE, fieldsOf, GONE, READ, receiptOf, REPORTED, TOOL } from "../common/receipts.js";

const MAX_PINNED_RESOURCES = 15;

/** If the service has no guard, `resource` is the path and `version` is the ETag. */
export interface Read {
  resource: string;
  path: string;
  version: string;
  isReported: boolean;
}

/** Compares decimal numbers as text, so that a resource's only version can also be an ETag. */
export function oldest(versions: string[]): string | undefined {
  return [...versions].sort((a, b) => a.length - b.length || (a < b ? -1 : 1))[0];
}

export function tag(...parts: unknown[]): string {
  return shortHash(...parts).slice(0, 6);
}

/** Returns the digests by which a write to a URL without a query is known, whatever its method. */
export function subjectsAt(url: string): string[] {
  return ["POST", "PUT", "PATCH", "DELETE"].map((method) => tag(`${method} ${url}`));
}

export class Versions {
  /** The latest read of each path, in the order of reading. */
  reads: Read[] = [];
  readonly #tools = new Map<string, string>();

  constructor(receipts: readonly string[] = []) {
    this.apply(receipts);
  }

  apply(receipts: readonly string[]): void {
    for (const [kind, ...fields] of receipts.map(fieldsOf)) {
      if (kind === READ || kind === REPORTED) {
        const [resource, path, version] = fields;
        this.#add({ resource: resource || path, path, version, isReported: kind === REPORTED });
      } else if (kind === TOOL) {
        this.#tools.set(fields[0], fields[1]);
      } else if (kind === GONE) {
        this.forget(({ path }) => path === fields[0]);
      } else if (kind === ADVANCE) {
        const [resource, before, after] = fields;
        for (const read of this.of(resource)) if (read.version === before) read.version = after;
      }
    }
  }

  #add(read: Read): void {
    // The model still has the content of its own read, whatever another agent has seen since.
    const earlier = this.of(read.resource).find(({ path }) => path === read.path);
    if (read.isReported && earlier && !earlier.isReported) return;
    this.forget((each) => each === earlier);
    this.reads.push(read);
  }

  forget(isGone: (read: Read) => boolean): void {
    this.reads = this.reads.filter((read) => !isGone(read));
  }

  of(resource: string): Read[] {
    return this.reads.filter((read) => read.resource === resource);
  }

  /** Returns the tools that have read a resource, or none unless every path has a known one. */
  toolsOf(resource: string): string[] {
    const tools = new Set(this.of(resource).map(({ path }) => this.#tools.get(tag(path)) ?? ""));
    return tools.has("") ? [] : [...tools].sort();
  }

  /** A write can build on any path of its resource, so the oldest one counts. */
  versionOf(resource: string): string | undefined {
    return oldest(this.of(resource).map(({ version }) => version));
  }

  recentResources(limit?: number): string[] {
    return [...new Set(this.reads.map(({ resource }) => resource).reverse())].slice(0, limit);
  }

  /** Returns the receipts that pass these reads on. A resource has all of its paths, or none. */
  report(maxResources?: number): string[] {
    const resources = new Set(this.recentResources(maxResources));
    return this.reads
      .filter(({ resource }) => resources.has(resource))
      .map(({ resource, path, version }) => receiptOf(REPORTED, resource, path, version));
  }

  #tagOf(resource: string): string {
    return tag(resource, this.versionOf(resource));
  }

  /** Returns a digest of all versions, and one of each recent version. */
  pin(): string[] {
    const tags = this.recentResources().map((resource) => this.#tagOf(resource));
    return tags.length > 0 ? [tag([...tags].sort()), ...tags.slice(0, MAX_PINNED_RESOURCES)] : [];
  }

  /** Returns the resources that a pin does not show to be at the same version. */
  changedSince(pin: string[]): string[] {
    if (pin.length === 0 || pin[0] === this.pin()[0]) return [];
    return this.recentResources().filter((resource) => !pin.includes(this.#tagOf(resource)));
  }
}
