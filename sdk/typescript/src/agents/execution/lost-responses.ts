/** Finds out whether the write of a tool is done although its response was lost. */
import { StepError } from "../../common/errors.js";
import { storedResponses } from "../../job/responses.js";
import type { StepCall } from "../../job/step.js";
import { causes } from "../common/calls.js";
import type { Writing } from "./requests.js";

/** Runs the function of a tool, or of a step that it has named. */
export class ToolRun<T> {
  value?: T;
  /** Whether the function has not seen its write succeed, so that `value` may report a failure. */
  isLost = false;

  constructor(
    private readonly writing: Writing,
    private readonly work: () => T | Promise<T>,
  ) {}

  /** Only a named step runs again for its result, because a whole tool can also send a mail. */
  async run(step: StepCall, { isNamed = false } = {}): Promise<void> {
    try {
      this.value = await this.work();
    } catch (error) {
      if (isMistake(error) || !(await this.#confirm(step))) throw error;
      await this.#recover(step, isNamed);
      if (this.isLost && isNamed) throw error;
      return;
    }
    if (await this.#confirm(step)) await this.#recover(step, isNamed);
  }

  async #confirm(step: StepCall): Promise<boolean> {
    if (!this.writing.isGuarded) return false;
    // A failed lookup must not replace the tool's own error.
    const isDone = await step.confirmLostWrite().catch(() => false);
    if (isDone) await this.#noteChanges(step).catch(() => undefined);
    return isDone;
  }

  async #noteChanges({ recorder, name }: StepCall): Promise<void> {
    const entries = recorder.known.all().filter((entry) => entry.name === name);
    for (const response of (await storedResponses(recorder, entries)).values())
      if (response) this.writing.latest?.noteChanges(response);
  }

  /** Runs a named step's function again, and takes its result if the target has replayed the write. */
  async #recover(step: StepCall, isNamed: boolean): Promise<void> {
    this.isLost = true;
    if (!isNamed) return;
    try {
      const value = await this.work();
      if (step.isReplayed) [this.value, this.isLost] = [value, false];
    } catch (error) {
      // A second write is a mistake in the tool, which the lost response must not hide.
      if (step.isReplayed && isMistake(error)) throw error;
    }
  }
}

function isMistake(error: unknown): boolean {
  return causes(error).some((each) => each instanceof StepError);
}
