/**
 * Connects the requests of `guardFetch` to the remembered reads of their run.
 *
 * JavaScript has no identity for a task, so a read renews a resource only for a line of work that the program has
 * marked: a step, or a `guardFetch` with `rereads`.
 */
import { warnOnce } from "../common/errors.js";
import { isSuccess, problemOf, resourcesToRead } from "./evidence.js";
import { PositionHeader, READ_POSITION, shortenJoined } from "./position-header.js";
import type { Prepared } from "./prepare.js";
import {
  type DirectReads,
  directReads,
  type PendingWrite,
  put,
  Reader,
  RememberedReads,
} from "./remembered.js";
import { parseUrl } from "./url.js";
import { type Rereader, RunWriter } from "./writers.js";

const OWN_CONDITIONS = [READ_POSITION, "If-Match", "If-None-Match", "Ringfence-If-Version"];
const runs = new WeakMap<object, RunReads>();

/** The reads of a running step. */
export interface StepReads {
  /** Lasts for all calls of the step. */
  readonly reader: Reader;
  /** If the step runs again because of a 412, all of its direct reads are renewals for these steps. */
  readonly redoneFor: readonly Reader[];
  readonly renewed: DirectReads;
}

/** The line of work to which a request belongs. */
export interface Caller {
  rereader?: Rereader;
  step?: StepReads;
  /** Returns whether the write has a request for approval without positions, which must not be replaced. */
  hasUnboundApproval?(): Promise<boolean>;
}

/** A program's stub for `fetch` can return a read without headers. */
function positionsIn({ headers }: { headers?: Headers }): PositionHeader {
  return PositionHeader.parse(headers?.get(READ_POSITION) ?? "");
}

export function readsOf(run: object): RunReads {
  if (!runs.has(run)) runs.set(run, new RunReads());
  return runs.get(run)!;
}

export class RunReads {
  readonly remembered = new RememberedReads();
  readonly writers = new RunWriter();
  /** The resources on which an unmarked caller has had a conflict. */
  readonly #conflicts = new Map<string, true>();

  newReader(): Reader {
    return new Reader(this.writers.writer);
  }

  noteRead(url: string, response: Response, { rereader, step }: Caller): void {
    const read = positionsIn(response);
    // A program's own `fetch` can accept a relative URL, to which no write can go.
    const absolute = URL.canParse(url) ? url : response.url;
    if (read.isEmpty || !URL.canParse(absolute)) return;
    const [{ origin, pathname }, direct] = [parseUrl(absolute), directReads(read)];
    this.remembered.noteRead(origin, pathname, response.status, read);
    if (rereader) rereader.hasRead = true;

    const unrenewed = [...direct.keys()].filter((name) => !step?.renewed.has(name));
    for (const reader of step?.redoneFor ?? []) reader.expect(unrenewed);
    for (const reader of [rereader, step?.reader, ...(step?.redoneFor ?? [])])
      for (const renewal of reader?.renew(direct) ?? []) step?.renewed.set(...renewal);
  }

  warnIfRepeated(resources: string[]): void {
    if (resources.some((name) => this.#conflicts.has(name)))
      warnOnce(
        "a write got 412 on a resource that has conflicted before in its run",
        "to retry, read and write through `guardFetch(lease, { rereads })`, with the IDs from `resourcesToRead`",
      );
    for (const name of resources) put(this.#conflicts, name, true);
  }
}

/** Gives one write its positions, and takes note of its responses. */
export class WriteReads {
  readonly #reader: Reader;
  #write?: PendingWrite;
  #hasBegun = false;
  #hasRunWriter = false;

  constructor(
    private readonly reads: RunReads,
    private readonly caller: Caller,
  ) {
    this.#reader = caller.rereader ?? caller.step?.reader ?? reads.newReader();
  }

  /** Sets the header before the first send. Every later copy keeps it. */
  prepare({ url, init: { headers, method } }: Prepared): void {
    if (this.#hasBegun) return;
    this.#hasBegun = true;
    const [{ origin, pathname }, { remembered }] = [parseUrl(url), this.reads];
    if (OWN_CONDITIONS.some((name) => headers.has(name))) remembered.noteOwnCondition(origin);
    else {
      this.#hasRunWriter = this.reads.writers.beginWrite(this.caller.rereader);
      this.#write = remembered.begin(origin, pathname, this.#reader, method);
    }

    const text = this.#write ? String(this.#write.sent) : shortenJoined(headers.get(READ_POSITION) ?? "");
    if (text) headers.set(READ_POSITION, text);
  }

  /** Takes note of the last response. After a timeout or a server error, the write may still take effect. */
  end({ status }: Response): void {
    if (this.#hasRunWriter && status !== 408 && status < 499) this.reads.writers.endWrite();
  }

  /** Returns whether the request has got further positions, and must be resent. */
  async receive({ url, init }: Prepared, response: Response): Promise<boolean> {
    const received = positionsIn(response);
    // Only a guarded write has a writer, so this was a read by POST.
    if (!received.isEmpty && !received.writer) {
      this.reads.noteRead(url, response, this.caller);
    } else if (isSuccess(response)) {
      const isReplay = response.headers.get("Idempotency-Replayed") === "true";
      const { origin } = parseUrl(url);
      this.reads.remembered.noteWritten(origin, this.#reader, positionsIn(init), received, isReplay);
      if (this.#write) this.#reader.useUp(this.#write.target);
    } else if (this.#write && (await this.#noteRejection(this.#write, response))) {
      init.headers.set(READ_POSITION, String(this.#write.sent));
      return true;
    }
    return false;
  }

  async #noteRejection(write: PendingWrite, response: Response): Promise<boolean> {
    const { error } = (await problemOf(response).catch(() => undefined)) ?? {};
    const [resources, { rereader, step }] = [await resourcesToRead(response), this.caller];
    if (error === "stale_version" && !rereader && !step) this.reads.warnIfRepeated(resources);

    const withholdsPositions = write.sent.isEmpty && !write.basis.isEmpty;
    if (error === "approval_required" && withholdsPositions && (await this.caller.hasUnboundApproval?.()))
      return false;
    return this.reads.remembered.noteRejection(write, error, resources);
  }
}
