/**
 * Connects the requests of `guardFetch` to the remembered reads of their run.
 *
 * A read refreshes a resource only for its own line of work: a step, a `guardFetch` with `rereads`, or else the code
 * that follows it in its async context.
 */
import { AlreadyWritten, InvalidRequest } from "../common/errors.js";
import { Actions, type ChangeEvent, changesIn } from "./actions.js";
import { type ReadResult, type OrderedWrite, RunOrder, type StepOrder } from "./order.js";
import { isSuccess, flagUnsent, problemOf, resourcesToRead } from "./evidence.js";
import { fitHeaders } from "./header-budget.js";
import { resultsOfLine, type LineRead, addReadToLine, addWriteToLine } from "./lines.js";
import { PositionHeader, READ_POSITION, shortenJoined } from "./position-header.js";
import { isWrite, type Prepared } from "./prepare.js";
import {
  type DirectRead,
  type DirectReads,
  directReads,
  type PendingWrite,
  Reader,
  RememberedReads,
  type Saved,
  urlOf,
} from "./remembered.js";
import { parseUrl } from "./url.js";
import { type Rereader, RunWriter } from "./writers.js";

const OWN_CONDITIONS = [READ_POSITION, "If-Match", "If-None-Match", "Ringfence-If-Version"];
const OTHER_READS =
  "only a direct read that follows in the same async function counts; for any other, such as a list, a POST or that " +
  "of a helper, read and write inside `lease.retryOnConflict`";
const SHARED =
  "the run has read this resource twice before a write, or has used it concurrently, so its own writes conflict too; " +
  "to avoid that, read and write inside `lease.retryOnConflict`";
const runs = new WeakMap<object, RunReads>();

/** The reads of a running step. */
export interface StepReads {
  /** Lasts for all calls of the step. */
  readonly reader: Reader;
  /** If the step runs again because of a 412, all of its direct reads are refreshes for these steps. */
  readonly redoneFor: readonly Reader[];
  readonly refreshed: DirectReads;
  readonly order: StepOrder;
  /** The URLs that it has read after a write below them. */
  readonly readUrls: string[];
  /** The resources that its writes have changed, and its reads of changed ones. */
  readonly changes: ChangeEvent[];
  /** Returns the stored positions of the drafts of other steps. They can be missing. */
  drafts(): (Saved | undefined)[];
  readonly usesDrafts: boolean;
}

/** Gives one write its positions, and takes note of its responses. */
export interface WritePositions {
  /** The remedy for the last response, if that is a conflict whose cause only the client knows. */
  advice?: string;
  /** Sets the header before the first send. Every resend keeps it. */
  prepare(request: Prepared): void;
  /** Returns whether the request has got further positions, and must be resent. */
  receive(request: Prepared, response: Response): Promise<boolean>;
  /** An earlier request can have taken effect in place of this one. */
  noteFailure(error: unknown): undefined;
  /** Takes note of the last response. After a timeout or a server error, the write may still take effect. */
  end(response?: Response): void;
}

/** The line of work to which a request belongs. */
export interface Caller {
  rereader?: Rereader;
  step?: StepReads;
  /** Collects what a read without either has shown. */
  lineRead?: LineRead;
  /** Whether the function of `read` has found the request to be a read. */
  isQuery?: boolean;
}

/** A program's stub for `fetch` can return a read without headers. */
export function positionsIn({ headers }: { headers?: Headers }): PositionHeader {
  return PositionHeader.parse(headers?.get(READ_POSITION) ?? "");
}

export function hasOwnCondition(headers: Headers): boolean {
  return OWN_CONDITIONS.some((name) => headers.has(name));
}

export function readsOf(run: object): RunReads {
  if (!runs.has(run)) runs.set(run, new RunReads());
  return runs.get(run)!;
}

export class RunReads {
  readonly remembered = new RememberedReads();
  readonly writers = new RunWriter();
  readonly order = new RunOrder();
  /** Those of all callers without `rereads`, which count as one task. */
  readonly actions = new Actions();
  /** The number of writes outside `retryOnConflict` from callers that would have joined it. */
  unjoinedWrites = 0;

  newReader(): Reader {
    return new Reader(this.writers.writer, this.actions);
  }

  /** Takes note of the resources that a write has changed, from its response or a stored one. */
  noteChanges(
    address: string,
    response: Pick<Response, "headers">,
    { rereader, step }: Caller,
    isSave = false,
  ): void {
    const [{ origin, pathname }, changes] = [parseUrl(address), changesIn(response)];
    const url = urlOf(origin, pathname);
    const events = this.actions.noteChanges(url, changes, isSave && !rereader);
    rereader?.actions.noteChanges(url, changes, isSave);
    step?.changes.push(...events);
  }

  /** Call this before the read's first `await`. */
  beginRead(caller: Caller): Caller {
    return caller.rereader || caller.step ? caller : { ...caller, lineRead: addReadToLine(this) };
  }

  /** `began` is the moment of the request, from `order.tick`. */
  noteRead(address: string, response: Response, caller: Caller, began: number): void {
    const [read, { rereader, step, lineRead }] = [positionsIn(response), caller];
    if (read.isEmpty || !URL.canParse(address)) return;
    const [{ origin, pathname }, direct] = [parseUrl(address), directReads(read)];
    const url = urlOf(origin, pathname);
    this.remembered.noteRead(origin, pathname, read);

    const noteResult = (resource: string, shown?: DirectRead) => {
      const result = this.order.noteRead(url, resource, shown, began, step?.order);
      lineRead?.results.push(result);
    };
    for (const each of direct) lineRead?.shown.set(...each);
    if (rereader) rereader.hasRead = true;
    else if (caller.isQuery) {
      const result = this.order.noteQuery(url, began, step?.order);
      lineRead?.results.push(result);
    } else if (direct.size === 0) noteResult("");
    else for (const each of direct) noteResult(...each);
    if ((rereader ?? this).actions.noteRead(url) && !rereader) step?.readUrls.push(url);
    const events = (rereader ?? this).actions.noteShown(url, [...direct.keys()]);
    if (!rereader) step?.changes.push(...events);

    const unrefreshed = [...direct.keys()].filter((name) => !step?.refreshed.has(name));
    for (const reader of step?.redoneFor ?? []) reader.expect(unrefreshed);
    for (const reader of [rereader, step?.reader, ...(step?.redoneFor ?? [])])
      for (const reread of reader?.refresh(direct) ?? []) step?.refreshed.set(...reread);
  }
}

/** The positions of a write that is based on the run's remembered reads. */
export class WriteReads implements WritePositions {
  advice?: string;
  readonly #reader: Reader;
  readonly #inContext: readonly ReadResult[];
  #write?: PendingWrite;
  #ordered?: OrderedWrite;
  #began = 0;
  #reservedUrl?: string;
  #hasRunWriter = false;

  constructor(
    private readonly reads: RunReads,
    private readonly caller: Caller,
  ) {
    this.#reader = caller.rereader ?? caller.step?.reader ?? addWriteToLine(reads, reads.newReader());
    this.#inContext = caller.rereader || caller.step ? [] : resultsOfLine(reads);
  }

  prepare({ url: address, digest, init }: Prepared): void {
    if (this.#began) return;
    const [{ origin, pathname }, { headers, method }] = [parseUrl(address), init];
    const [{ remembered, order, writers, actions }, { rereader, step }] = [this.reads, this.caller];
    const url = urlOf(origin, pathname);
    const isChecked = !hasOwnCondition(headers);
    if (rereader && isChecked && remembered.mayReplace(url, method))
      this.#reserve(rereader, url, `${method} ${pathname}`);
    this.#began = order.tick();
    if (isWrite(address, init))
      this.#ordered = order.beginWrite(url, method, rereader ? 0 : 1, step?.order, this.#inContext);
    for (const each of [actions, this.#reader.actions]) each.noteWrite(url);

    if (isChecked) {
      const ordered = rereader ? undefined : this.#ordered;
      this.#hasRunWriter = !ordered?.isShared && writers.beginWrite(rereader);
      this.#write = remembered.begin(origin, pathname, this.#reader, method, digest, ordered);
    }

    const text = this.#write ? String(this.#write.sent) : shortenJoined(headers.get(READ_POSITION) ?? "");
    if (text) headers.set(READ_POSITION, text);
    fitHeaders(headers);
  }

  /** The writes of one task do not conflict, so two at once would overwrite each other. */
  #reserve({ writing }: Rereader, url: string, label: string): void {
    if (writing.has(url)) {
      const message =
        `${label} was not sent, because a function with \`rereads\` is one task, and it is already writing that URL; ` +
        "call `guardFetch` once for each task";
      throw flagUnsent(new InvalidRequest("invalid_field", message));
    }
    writing.add((this.#reservedUrl = url));
  }

  noteFailure(error: unknown): undefined {
    if (!(error instanceof AlreadyWritten && error.written)) return;
    this.#noteOwnWrite(error.written.url, error.written);
    this.reads.noteChanges(error.written.url, error.written, this.caller);
  }

  /** Only a step's key shows that the earlier send is this job's. */
  #noteOwnWrite(url: string, response: Pick<Response, "headers">): void {
    if (!this.caller.step) return;
    const reader = this.#write?.isNewWriter ? undefined : this.#reader;
    this.reads.remembered.noteOwnWrite(parseUrl(url).origin, positionsIn(response), reader);
  }

  end(response?: Response): void {
    if (this.#reservedUrl) this.caller.rereader?.writing.delete(this.#reservedUrl);
    this.#ordered?.end(response?.headers.get("Ringfence-Resource") ?? undefined);
    const isDefinite = response && response.status !== 408 && response.status < 499;
    if (this.#hasRunWriter && isDefinite) this.reads.writers.endWrite();
  }

  async receive({ url, init }: Prepared, response: Response): Promise<boolean> {
    const [received, { remembered }] = [positionsIn(response), this.reads];
    this.advice = undefined;
    // Only a guarded write has a writer, so this was a read by POST.
    if (!received.isEmpty && !received.writer) {
      this.reads.noteRead(url, response, this.caller, this.#began);
    } else if (isSuccess(response)) {
      const isReplay = response.headers.get("Idempotency-Replayed") === "true";
      if (this.#write) remembered.noteSuccess(this.#write, received, isReplay);
      else remembered.noteWritten(parseUrl(url).origin, this.#reader, positionsIn(init), received, isReplay);
      if (isReplay) this.#noteOwnWrite(url, response);
      this.reads.noteChanges(url, response, this.caller, init.method === "PUT" && !isReplay);
    } else if (this.#write && (await this.#noteRejection(this.#write, response))) {
      init.headers.set(READ_POSITION, String(this.#write.sent));
      fitHeaders(init.headers);
      return true;
    }
    return false;
  }

  async #noteRejection(write: PendingWrite, response: Response): Promise<boolean> {
    const { error, same_body: isSameBody } = (await problemOf(response).catch(() => undefined)) ?? {};
    const resources = await resourcesToRead(response);
    // The guard's own text explains a rejected body, for which no further read helps.
    if (error === "stale_version" && resources.length > 0 && !isSameBody)
      this.advice = this.#adviceOnConflict();
    return this.reads.remembered.noteRejection(write, error, resources);
  }

  #adviceOnConflict(): string | undefined {
    const { rereader, step } = this.caller;
    if (rereader) return undefined;
    if (this.#ordered?.isShared) return SHARED;
    return step ? undefined : OTHER_READS;
  }
}
