/**
 * Finds the reads that a task's own writes have outdated. This module does no I/O.
 *
 * A task's own changes do not conflict. So after `POST /orders` has lowered the stock of a product, a PUT of an earlier
 * read of that product would restore it. A guard lists such resources in `Ringfence-Changed`, and the PUT sends them
 * back, so that its own resource conflicts if it is one of them.
 *
 * Without a whole list, only the URLs are left: `POST /orders/1/ship` can have changed `/orders/1`. A PUT there counts
 * as another writer.
 */
import { parseJson } from "../transport/wire.js";

/** A read that is evicted must be made again. */
const MAX_SHOWN = 10_000;
/** Ends a list of changed resources that lacks some. */
const CUT = "*";
const LISTED = /^(?:[\w.:@+~/-]+|\*)$/;

/** A request in the form that steps store. */
export type ChangeEvent =
  [kind: "read", ...names: string[]] | [kind: "write", url: string, subject: string, ...changed: string[]];

export interface Changes {
  /** The resource of the write's route. */
  subject: string;
  /** The resources that it has changed, if a guard lists them. */
  changed?: string[];
}

export function put<T>(entries: Map<string, T>, name: string, value: T, limit = MAX_SHOWN): void {
  entries.delete(name);
  entries.set(name, value);
  if (entries.size > limit) entries.delete(entries.keys().next().value!);
}

/** Returns the URLs above this one, nearest first. */
export function urlsAbove(url: string): string[] {
  const urls = [];
  for (let end = url.length - 1, first = url.indexOf("//") + 2; end >= first; end--)
    if (url[end] === "/") urls.push(url.slice(0, end));
  return urls;
}

export function changesIn({ headers }: Pick<Response, "headers">): Changes {
  const names: unknown = parseJson(headers.get("Ringfence-Changed") ?? "");
  const isValid =
    Array.isArray(names) && names.every((each) => typeof each === "string" && LISTED.test(each));
  return {
    subject: headers.get("Ringfence-Resource") ?? "",
    changed: isValid ? (names as string[]) : undefined,
  };
}

export class Actions {
  /** The URLs above writes without a list. Each has the write's URL while a list can still clear it. */
  readonly #outdated = new Map<string, string>();
  /** The IDs of the PUTs there that have succeeded. Each lasts for that URL and those below it. */
  readonly #writers = new Map<string, string>();
  /** The moments at which a resource has changed, by the URL of its own route, or "" for any other. */
  readonly #changed = new Map<string, Map<string, number>>();
  /** The moment of the last read of each URL and resource. */
  readonly #readAt = new Map<string, number>();
  #time = 0;

  /** Call this before the write is sent, because its response can be lost. */
  noteWrite(url: string): void {
    for (const each of urlsAbove(url))
      put(this.#outdated, each, (this.#outdated.get(each) ?? url) === url ? url : "");
  }

  /** Takes note of a success, and returns its events. `isSave` means a PUT that has just been checked. */
  noteChanges(url: string, { subject, changed }: Changes, isSave: boolean): ChangeEvent[] {
    if (!changed) {
      this.#noteList(url, subject, [CUT]);
      return [];
    }

    const events: ChangeEvent[] = [["write", url, subject, ...changed]];
    // The body of a PUT is the task's new version of that URL.
    if (isSave) events.push(["read", url]);
    this.replay(events);
    return events;
  }

  #noteList(url: string, subject: string, changed: readonly string[]): void {
    for (const each of urlsAbove(url)) {
      if (this.#outdated.get(each) !== url) continue;
      if (changed.includes(CUT)) this.#outdated.set(each, "");
      else this.#outdated.delete(each);
    }

    this.#time++;
    for (const name of changed.filter((each) => each !== CUT)) {
      const moments = this.#changed.get(name) ?? new Map<string, number>();
      put(moments, name === subject ? url : "", this.#time);
      put(this.#changed, name, moments);
    }
  }

  /** Returns whether a write below the URL had outdated the task's read. */
  noteRead(url: string): boolean {
    return this.#outdated.delete(url);
  }

  /** Takes note of a read, and returns its events. A direct read refreshes its resources for every URL. */
  noteShown(url: string, resources: readonly string[]): ChangeEvent[] {
    const names = resources.length > 0 ? resources.filter((each) => this.#changed.has(each)) : [url];
    const events: ChangeEvent[] = names.length > 0 && this.#changed.size > 0 ? [["read", ...names]] : [];
    this.replay(events);
    return events;
  }

  replay(events: readonly ChangeEvent[]): void {
    for (const event of events) {
      if (event[0] === "write") this.#noteList(event[1], event[2], event.slice(3));
      else if (event[0] === "read") for (const name of event.slice(1)) put(this.#readAt, name, this.#time);
    }
  }

  noteSave(url: string, writer: string): void {
    this.#outdated.delete(url);
    if (writer) put(this.#writers, url, writer);
  }

  isOutdated(url: string): boolean {
    return this.#outdated.has(url);
  }

  /** Returns what a PUT must not save without a new read, oldest first. `own` is the URL's resource. */
  outdatedResources(url: string, own?: string): string[] {
    // Saves at one URL follow each other, and a URL without a direct read may set only a part.
    const outdates = (source: string) => !source || source.startsWith(`${url}/`) || (own && source !== url);

    return (own ? [own] : [...this.#changed.keys()]).filter((name) => {
      const readAt = Math.max(this.#readAt.get(url) ?? 0, this.#readAt.get(name) ?? 0);
      return [...(this.#changed.get(name) ?? [])].some(([source, at]) => at > readAt && outdates(source));
    });
  }

  writerAt(url: string): string | undefined {
    return [url, ...urlsAbove(url)].map((each) => this.#writers.get(each)).find(Boolean);
  }
}
