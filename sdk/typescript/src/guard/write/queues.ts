/** A limit on the connections per resource, so that the writes behind a slow one cannot take the whole pool. */

export class ResourceQueues {
  readonly #queues = new Map<string, { running: number; waiting: (() => void)[] }>();

  constructor(private readonly limit: number) {}

  async run<T>(resource: string, work: () => Promise<T>): Promise<T> {
    const queue = this.#queues.get(resource) ?? { running: 0, waiting: [] };
    this.#queues.set(resource, queue);
    if (queue.running < this.limit) queue.running++;
    else await new Promise<void>((resolve) => queue.waiting.push(resolve));
    try {
      return await work();
    } finally {
      const next = queue.waiting.shift();
      if (next) next();
      else if (--queue.running === 0) this.#queues.delete(resource);
    }
  }
}
