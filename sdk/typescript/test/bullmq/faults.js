// Injects faults into the requests of one attempt.
export const NETWORK_FAULTS = ["lost request", "delayed request", "lost response"];

const forever = () => new Promise(() => {});

export class Faults {
  hasCrashed = false;
  #point = 0;

  /**
   * `choose` returns the fault, if any, for the number and description of a request. `delayed` collects the functions
   * that deliver the delayed requests, and can outlast the attempt.
   */
  constructor({ choose, random, delayed, onCrash }) {
    Object.assign(this, { choose, random, delayed, onCrash });
  }

  fetch = async (url, init, label = init.method === "GET" ? "lookup" : "write") => {
    if (this.hasCrashed) return forever();
    if (this.random(4) === 0) await this.delayed.shift()?.();
    const fault = this.choose(this.#point++, label);
    if (!fault) return fetch(url, init);

    const request = new Request(url, { ...init, signal: null });
    const deliver = async () => (await fetch(request)).arrayBuffer();
    if (fault === "delayed request") this.delayed.push(deliver);
    if (fault === "lost response" || fault === "crash after") await deliver();
    if (NETWORK_FAULTS.includes(fault)) throw new Error(fault);

    this.hasCrashed = true;
    this.onCrash();
    return forever();
  };
}
