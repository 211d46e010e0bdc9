/** The steps that a tool names inside its call, each for one write. */
import { StepError } from "../../common/errors.js";
import type { Begin } from "../../job/events.js";
import { type StepCall, stepCalls, type StepRules } from "../../job/step.js";
import type { Worker } from "../../job/worker.js";
import { shortHash } from "../common/calls.js";
import { formatLabel } from "../history/label.js";
import type { CallRecord } from "../history/ledger.js";
import { ToolRun } from "./lost-responses.js";
import { withoutWriter } from "../conversation/positions.js";
import type { Writing } from "./requests.js";
import { parseStored, type Stored } from "../common/stored.js";
import { Turns } from "../common/turns.js";

/** A tool has returned although a step of its call has failed, or was omitted. */
export class Incomplete extends Error {}

/** The cluster permits one running tool step, so the call's own ends before each of these and reopens. */
export class Parts {
  isLookedUp = false;
  readonly #turns = new Turns();
  readonly #pending: Set<string>;
  readonly #returned = new Set<string>();
  #error?: unknown;

  constructor(
    private readonly worker: Worker,
    private readonly call: Begin,
    private readonly writing: Writing,
    record?: CallRecord,
  ) {
    this.#pending = new Set(record?.parts.keys());
  }

  checkComplete(): void {
    if (this.#error instanceof StepError) throw this.#error;
    if (this.#pending.size > 0)
      throw new Incomplete([...this.#pending].sort().join(", "), { cause: this.#error });
  }

  run(outer: StepCall, begin: Begin, work: () => unknown, rules: StepRules): Promise<string> {
    return this.#turns.take(async () => {
      try {
        this.#check(outer, begin);
        this.#pending.add(begin.step);
        await outer.recorder.record({ end: { step: outer.name } });
        return await stepCalls
          .run(undefined, () => this.#run(begin, work, rules))
          .finally(() => outer.recorder.record({ begin: this.call }));
      } catch (error) {
        if (!(this.#error instanceof StepError)) this.#error = error;
        throw error;
      }
    });
  }

  /** Waits for steps that outlast the tool's function, as when one of several promises has failed. */
  join(): Promise<void> {
    return this.#turns.take(() => Promise.resolve());
  }

  #check(outer: StepCall, { step, undoes, rerunnable }: Begin): void {
    const refuse = (problem: string) =>
      new StepError(
        "invalid_step",
        `the step "${step}" of "${this.writing.tool}" cannot run, because ${problem}`,
      );
    if (this.call.unguarded) throw refuse("the tool is not in `guarded`; list it there");
    if (outer.hasEnded) throw refuse("its call has ended; await the step inside the tool");
    if (outer.hasSentWrite)
      throw refuse("the tool has sent a write outside a step; give each of its writes a step");
    if (this.#returned.has(step))
      throw refuse("this call has already used that name; give each write its own");
    if (undoes || rerunnable)
      throw refuse("a tool's step takes neither `undoes` nor `rerunnable`; remove that option");
  }

  async #run(begin: Begin, work: () => unknown, rules: StepRules): Promise<string> {
    const { call, writing } = this;
    const earlier = writing.advances.length;
    const tool = new ToolRun(writing, work);
    const run = () => tool.run(stepCalls.getStore()!, { isNamed: true });
    const encode = (_: unknown, isLookedUp: boolean) =>
      JSON.stringify({
        ringfence_excerpt: "",
        value: JSON.parse(rules.encode(tool.value, isLookedUp)) as unknown,
        advances: writing.advances.slice(earlier),
        is_looked_up: isLookedUp || tool.isLost,
      } satisfies Stored);

    const reply = formatLabel({ callId: "#part", pin: [], partOf: shortHash(call.step) });
    const part = {
      step: `${call.step}/${begin.step}`,
      arguments: begin.arguments,
      tool: { ...call.tool!, reply },
    };
    const { text, isReplay } = (await this.worker.callStep({ ...call, ...part }, run, { encode }))!;

    const { value = null, advances = [], is_looked_up = false } = parseStored(text);
    // Another conversation may have run this step.
    if (isReplay) writing.advance(writing.positions.isRepetition ? withoutWriter(advances) : advances);
    this.isLookedUp ||= is_looked_up;
    this.#pending.delete(begin.step);
    this.#returned.add(begin.step);
    return JSON.stringify(value);
  }
}
