/** Runs a writing call as a step, and stores and replays its result. */
import { AlreadyWritten, NoEffect, OutcomeUnknown, StepError, WriteRejected } from "../errors.js";
import { decodeResult, encodeResult } from "../once/values.js";
import type { Worker } from "../strict/worker.js";
import { type Call, digestOf, type Outcome, shorten, shortHash } from "./calls.js";
import { type CallRecord, readWindows, writeReceipt } from "./ledger.js";
import { NO_RESULT, REJECTED, UNCONFIRMED } from "./texts.js";

const MAX_EXCERPT_BYTES = 300;
const MAX_ERROR_BYTES = 4000;
const MAX_WINDOWS = 1000;

type Result = Omit<Outcome, "receipts">;

interface Stored {
  /** Its name tells the wrapper's stored results from one that a person has given to `job resolve`. */
  ringfence_excerpt: string;
  value?: unknown;
}

/** A text of the rule with which a step finishes in place of an output. */
export class Notice {
  constructor(readonly text: string) {}
}

/** Returns an error and its chain of causes. */
export function causes(error: unknown): Error[] {
  const chain: Error[] = [];
  for (let each = error; each instanceof Error && !chain.includes(each); each = each.cause) chain.push(each);
  return chain;
}

export function hadNoEffect(error: unknown): boolean {
  return causes(error).some((each) => each instanceof NoEffect);
}

export class Steps {
  constructor(
    readonly worker: Worker,
    readonly job: string,
  ) {}

  async run(
    call: Call,
    record: CallRecord | undefined,
    work: () => unknown,
    isGuarded: boolean,
  ): Promise<Outcome> {
    const begin = {
      step: record?.step ?? `${shorten(call.tool, 64)}-${shortHash(call.id, call.digest)}`,
      arguments: call.digest,
      tool: { name: call.tool, conversation: call.conversation, reply: call.id, arguments: call.arguments },
      reads: readWindows(this.job, call).slice(-MAX_WINDOWS),
      unguarded: !isGuarded,
    };

    let returned: Result | undefined;
    try {
      const step = await this.worker.callStep(
        begin,
        async () => (returned = await resultOf(work, isGuarded)),
        {
          encode: () => this.#encode(returned!),
          noEffect: hadNoEffect,
        },
      );
      return { ...(returned ?? decode(step!.text)), receipts: [writeReceipt(this.job, step!.entry)] };
    } catch (error) {
      // The tool has handled the failure, and its text may have the service's reason.
      if (!returned || !(error instanceof WriteRejected || error instanceof OutcomeUnknown)) throw error;
      if (error instanceof OutcomeUnknown) throw new Error(UNCONFIRMED, { cause: error });
      throw new Error(REJECTED + this.#describe(returned.output, MAX_ERROR_BYTES), { cause: error });
    }
  }

  /** Adds a failed step for the rest of a call. It belongs to no reply, and no call has its digest. */
  async recordFailure({ step, entry }: CallRecord): Promise<void> {
    const begin = {
      step: `${step}-rest`,
      arguments: digestOf(step),
      tool: { ...entry.tool!, reply: "#rest" },
    };
    try {
      await this.worker.callStep(begin, () => Promise.reject(new NoEffect()), { encode: String });
    } catch (error) {
      if (!(error instanceof NoEffect)) throw error;
    }
  }

  async replay(record: CallRecord): Promise<Outcome> {
    return { ...decode(await this.#stored(record)), receipts: [record.receipt] };
  }

  /** Returns the start of each step's result, or else of the response to its write. */
  async excerpts(writes: CallRecord[]): Promise<Map<string, string>> {
    const unfinished = writes.map(({ entry }) => entry).filter((entry) => !entry.is_finished);
    const responses = await this.worker.responses(unfinished);

    const excerpts = new Map<string, string>();
    for (const write of writes) {
      const response = responses.get(write.entry.number);
      if (write.entry.is_finished)
        excerpts.set(write.step, parse(await this.#stored(write)).ringfence_excerpt);
      else if (response) excerpts.set(write.step, shorten(await response.text(), MAX_EXCERPT_BYTES));
    }
    return excerpts;
  }

  async #stored({ step, entry }: CallRecord): Promise<string> {
    const refuse = () => {
      throw new StepError(
        "invalid_transition",
        `the finished step "${step}" was not replayed; retry the job`,
      );
    };
    const begin = { step, arguments: entry.arguments!, tool: entry.tool! };
    return (await this.worker.callStep(begin, refuse, { encode: refuse }))!.text;
  }

  #describe(output: unknown, limitBytes: number): string {
    try {
      const text = typeof output === "string" ? output : (JSON.stringify(output) ?? "");
      // A truncation could hide a credential from the check, so the check reads further.
      return this.worker.resultProblem(shorten(text, limitBytes + 8192)) ? "" : shorten(text, limitBytes);
    } catch {
      return "";
    }
  }

  /** Never fails, because a step without a stored result could run again. */
  #encode({ output, notice }: Result): string {
    const stored: Stored = { ringfence_excerpt: this.#describe(output, MAX_EXCERPT_BYTES) };
    try {
      const text = JSON.stringify({ ...stored, value: encodeResult(output).body });
      if (!notice && !this.worker.resultProblem(text)) return text;
    } catch {
      // The excerpt stands for the value.
    }
    return JSON.stringify(stored);
  }
}

async function resultOf(work: () => unknown, isGuarded: boolean): Promise<Result> {
  try {
    const output = await work();
    return output instanceof Notice ? { notice: output.text } : { output };
  } catch (error) {
    if (error instanceof AlreadyWritten && isGuarded) return withoutResult();
    throw error;
  }
}

function parse(text: string): Stored {
  const value = JSON.parse(text) as unknown;
  if (value === null) return { ringfence_excerpt: "" };
  if (typeof value === "object" && "ringfence_excerpt" in value) return value as Stored;
  return { ringfence_excerpt: shorten(text, MAX_EXCERPT_BYTES), value };
}

function decode(text: string): Result {
  const stored = parse(text);
  return "value" in stored ? { output: decodeResult(stored.value) } : withoutResult(stored.ringfence_excerpt);
}

function withoutResult(excerpt?: string): Result {
  return { notice: excerpt ? `${NO_RESULT} The result began with: ${excerpt}` : NO_RESULT };
}
