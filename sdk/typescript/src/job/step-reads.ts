/** Stores read positions with a step's result, so that its replay does not pass for a fresh read. */
import type { HistoryEntry } from "../common/types.js";
import type { ChangeEvent } from "../request/actions.js";
import { type OrderEvent, StepOrder } from "../request/order.js";
import { readsOf, type RunReads, type StepReads } from "../request/reads.js";
import { type DirectReads, type Reader, type Saved, urlOf } from "../request/remembered.js";
import { parseJson } from "../transport/wire.js";
import type { Begin } from "./events.js";
import type { Recorder } from "./recorder.js";
import type { StepResult } from "./step.js";

const MAX_BYTES = 16 << 10;
const MAX_EVENTS = 64;
/** No write can be built on the result of a function that returns nothing. */
const EMPTY_RESULTS = ["null", '{"$ringfence":"undefined","value":null}'];

interface Stored {
  reads?: Saved;
  /** The steps for which the direct reads count. */
  steps?: string[];
  /** The URLs that the step has read after a write below them. */
  read_urls?: string[];
  /** The order of its reads and writes. Histories store it under this name. */
  copies?: OrderEvent[];
  changes?: ChangeEvent[];
}

/** `reads` is missing if the result's worker has stored no positions that this one knows. */
export function parseStored(text: string | null | undefined): Stored {
  return parseJson(text ?? "") ?? {};
}

function orNothing<T>(items: T[]): T[] | undefined {
  return items.length > 0 ? items : undefined;
}

/** The reads of one attempt's steps. */
export class JobReads {
  readonly #readers = new Map<string, Reader>();
  /** The numbers of the steps that have ended with a 412. */
  readonly #stale = new Map<string, number>();
  /** The stored positions of the steps that have returned a value without a write. */
  readonly #drafts = new Map<string, Saved | undefined>();
  #isLoaded = false;
  #hasFixedDraft = false;

  constructor(private readonly recorder: Recorder) {}

  get #run(): RunReads {
    return readsOf(this.recorder.lease.run);
  }

  #readerOf(step: string): Reader {
    if (!this.#readers.has(step)) this.#readers.set(step, this.#run.newReader());
    return this.#readers.get(step)!;
  }

  /** Takes them from the history of earlier attempts, before a `begin` clears the flag. */
  loadStaleSteps(): void {
    if (!this.#isLoaded) for (const entry of this.recorder.known.all()) this.noteEnd(entry);
    this.#isLoaded = true;
  }

  start({ step, rerunnable }: Begin, entry?: HistoryEntry, usesDrafts = true): StepReads {
    // A retry of the job has not seen the 412. Without this, an earlier step's replay would make it recur.
    const rejected = [...this.#stale].filter(
      ([name, number]) => name === step || (rerunnable && entry && entry.number < number),
    );
    // A draft that cannot run again may still be the basis of the write.
    const redoneFor = this.#hasFixedDraft ? [] : rejected.map(([name]) => this.#readerOf(name));
    return {
      reader: this.#readerOf(step),
      redoneFor,
      refreshed: new Map(),
      order: new StepOrder(),
      readUrls: [],
      changes: [],
      drafts: () => [...this.#drafts].flatMap(([name, saved]) => (name === step ? [] : [saved])),
      usesDrafts,
    };
  }

  noteEnd({ name, number, is_stale }: HistoryEntry): void {
    if (name && is_stale) this.#stale.set(name, number);
    else if (name) this.#stale.delete(name);
  }

  /** Returns as many of a result's positions as fit. A result without any counts as stale. */
  stored(result: string, step: StepReads | undefined): string | undefined {
    if (!step) return undefined;
    const events = orNothing(step.order.events.slice(-MAX_EVENTS));
    const changes = orNothing(step.changes);
    const lists = orNothing(step.changes.filter(([kind]) => kind === "write"));
    const choices: Stored[] = [];
    if (EMPTY_RESULTS.includes(result)) {
      // The step leaves no read result, but its write has outdated those of other steps.
      const writes = orNothing(events?.filter(([kind]) => kind !== "read") ?? []);
      if (writes ?? changes) choices.push({ copies: writes, changes }, { copies: writes, changes: lists });
    } else {
      const { remembered, actions } = this.#run;
      const steps = step.refreshed.size > 0 ? [...this.#stale.keys()] : undefined;
      const read_urls = orNothing(step.readUrls.filter((url) => !actions.isOutdated(url)));
      const reads = remembered.save(step.reader, new Map() as DirectReads);
      const whole = { reads: remembered.save(step.reader, step.refreshed), steps, read_urls, changes };
      choices.push({ ...whole, copies: events }, whole, { reads, changes: lists }, { reads });
    }
    return choices.map((each) => JSON.stringify(each)).find((text) => Buffer.byteLength(text) <= MAX_BYTES);
  }

  /** A replayed write outdates the reads that it has changed, as it did when it was sent. */
  #replayRequests({ target, outcome }: HistoryEntry, stored: Stored): void {
    const { read_urls = [], copies: events = [], changes = [] } = stored;
    const [[method, address = ""], { actions }] = [target?.split(" ") ?? [], this.#run];
    if (outcome === "done" && URL.canParse(address)) {
      const { origin, pathname } = new URL(address);
      actions.noteWrite(urlOf(origin, pathname));
      if (method === "PUT") actions.noteSave(urlOf(origin, pathname), "");
    }
    for (const url of read_urls) actions.noteRead(url);
    actions.replay(changes);
    for (const event of events) this.#run.order.replay(event);
  }

  noteResult(
    { step: name, rerunnable, tool }: Begin,
    { text, entry, isReplay, readPositions }: StepResult,
  ): void {
    if (isReplay) this.#replayRequests(entry, parseStored(readPositions));
    this.#drafts.delete(name);
    if (EMPTY_RESULTS.includes(text)) return;
    const { reads, steps = [] } = parseStored(readPositions);
    const isDraft = entry.outcome === "not_done" || entry.outcome === "lost";
    if (isDraft && !tool) this.#drafts.set(name, reads);
    this.#hasFixedDraft ||= isDraft && !rerunnable && (!reads || Object.keys(reads).length > 0);

    if (!isReplay) return;
    for (const reader of [this.#run.newReader(), ...steps.map((step) => this.#readerOf(step))])
      this.#run.remembered.restore(reader, reads);
  }
}
