/** The order in which the calls of a job run. */

export interface Turn {
  group?: string;
  /** The turns that have overlapped with this one. */
  peers: Turn[];
  /** Resolves at the end of the turn. */
  hasSucceeded: Promise<boolean>;
}

/**
 * A queue in which only neighbours of one group overlap. The cluster attributes a read by its time, and a foreign
 * client's write to the one running step.
 */
export class Turns {
  readonly #queue = new Set<Turn>();
  readonly #running = new Set<Turn>();

  take<T>(work: (turn: Turn) => Promise<T>, group?: string): Promise<T> {
    const blockers = [...this.#queue].filter((each) => !group || each.group !== group);
    const result = Promise.all(blockers.map((each) => each.hasSucceeded)).then(() => this.#run(turn, work));
    const turn: Turn = { group, peers: [], hasSucceeded: result.then(() => true).catch(() => false) };
    this.#queue.add(turn);
    return result;
  }

  async #run<T>(turn: Turn, work: (turn: Turn) => Promise<T>): Promise<T> {
    for (const peer of this.#running) {
      peer.peers.push(turn);
      turn.peers.push(peer);
    }
    this.#running.add(turn);

    try {
      return await work(turn);
    } finally {
      this.#running.delete(turn);
      this.#queue.delete(turn);
    }
  }
}
