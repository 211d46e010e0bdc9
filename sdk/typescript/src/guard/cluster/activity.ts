/** The signs that the database may have work for a background task. An idle guard sends no query, so that it can sleep. */

export class Activity {
  /** On the clock of `performance.now()`. The start counts, because an earlier process may have left work. */
  lastAt = performance.now();
  #count = 0;
  #wake: (() => void) | undefined;

  /** Rises with each activity. */
  get count(): number {
    return this.#count;
  }

  /** Notes that a write has ended, or that the cluster has sent an event. */
  note(): void {
    this.lastAt = performance.now();
    this.#count++;
    this.wake();
  }

  /** Resolves once there has been an activity since `count` was read, or `wake` is called. Only one task may wait. */
  async after(count: number): Promise<void> {
    if (count === this.#count) await new Promise<void>((resolve) => (this.#wake = resolve));
  }

  wake(): void {
    this.#wake?.();
    this.#wake = undefined;
  }
}
