import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

/** A service that responds as a guarded one does, but deduplicates nothing, so that a repeated write shows. */
export class Target {
  /** The number of arrivals of each write. */
  #arrivals = new Map();
  #keys = new Set();
  #server = createServer({ keepAliveTimeout: 600_000 }, async (request, response) => {
    const lookup = request.headers["ringfence-lookup"];
    const body = lookup ? this.#lookUp(JSON.parse(lookup)) : await this.#write(request);

    response.setHeader("Content-Type", "application/json");
    if (request.headers["ringfence-grant"]) {
      response.setHeader("Ringfence-Guard", "bench");
      response.setHeader("Ringfence-Outcome", lookup ? "lookup" : "executed");
    }
    response.end(JSON.stringify(body));
  });

  /** `steps` are the names of each job's writes. */
  constructor(steps) {
    this.steps = steps;
  }

  /** Returns the service's URL. */
  async listen() {
    await once(this.#server.listen(0, "127.0.0.1").unref(), "listening");
    return `http://127.0.0.1:${this.#server.address().port}`;
  }

  /** Throws unless the writes since the last check are exactly those of the named jobs. */
  check(jobs) {
    for (const write of jobs.flatMap((job) => this.steps.map((step) => `${job}/${step}`))) {
      const count = this.#arrivals.get(write) ?? 0;
      assert.equal(count, 1, `the write ${write} arrived ${count} times`);
      this.#arrivals.delete(write);
    }
    assert.deepEqual([...this.#arrivals.keys()], [], "writes arrived that belong to no job of this round");
    this.#keys.clear();
  }

  async #write(request) {
    const { job, step } = await json(request);
    const write = `${job}/${step}`;
    this.#arrivals.set(write, (this.#arrivals.get(write) ?? 0) + 1);
    this.#keys.add(request.headers["idempotency-key"]);
    return { id: this.#arrivals.size };
  }

  #lookUp({ keys }) {
    const found = keys.filter((key) => this.#keys.has(key));
    const records = Object.fromEntries(found.map((key) => [key, { state: "succeeded", status: 200 }]));
    return { fenced: true, records };
  }
}
