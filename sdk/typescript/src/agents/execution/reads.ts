/** Runs reading calls, and finds what a conversation has read. */
import { observers } from "../../job/observer.js";
import type { Worker } from "../../job/worker.js";
import { type Call, type Outcome, shortHash } from "../common/calls.js";
import { Conflicts } from "../checks/conflicts.js";
import { readReceipt, readWindows } from "../history/ledger.js";
import { Positions } from "../conversation/positions.js";
import { fieldsOf, GONE, POSITION, READ, receiptOf, TOOL, UNVERSIONED } from "../common/receipts.js";
import { Reading } from "./requests.js";
import type { Turns } from "../common/turns.js";
import { tag, Versions } from "../conversation/versions.js";

/** An error carries no receipt, so this attempt retains what each conversation's errors have shown. */
export class Reads {
  readonly conflicts = new Conflicts();
  /** The calls that have thrown because they found nothing, with their receipts. */
  readonly #absences = new Map<Call, string[]>();
  /** The oldest positions that any result of this attempt has had. */
  readonly #oldest: Positions;
  readonly #gone = new Set<string>();
  readonly #failed = new Set<string>();

  constructor(
    private readonly worker: Worker,
    private readonly job: string,
    private readonly turns: Turns,
    private readonly tools: Set<string>,
  ) {
    this.#oldest = new Positions(job);
  }

  async run(call: Call, versions: Versions, work: () => unknown): Promise<Outcome> {
    const reading = new Reading(call.tool);
    const read = await this.turns.take(async ({ peers }) => {
      const start = await this.worker.takePosition();
      try {
        const output = await observers.run(reading, work);
        const end = await this.worker.takePosition();
        return { output, peers, start, end, rereads: this.#noteRereads(versions, reading) };
      } catch (error) {
        this.#noteFailure(call, versions, reading);
        if (!reading.hasFoundNothing) throw error;
        this.#absences.set(call, reading.receipts);
        // Such an error hides no content from the model, so its turn does not fail.
        this.#noteRereads(versions, reading);
        return { error };
      }
    }, call.reply);
    if (!read.peers) throw read.error;

    // The window also covers the reads of overlapping calls, which the model sees only if those succeed.
    const { output, peers, start, end, rereads } = read;
    const successes = await Promise.all(peers.map((peer) => peer.hasSucceeded));
    if (successes.includes(false)) return { output, receipts: [...reading.receipts, ...rereads] };

    const receipts = [readReceipt(this.job, call, [start, end]), ...reading.receipts];
    if ((start !== end && !reading.isVersioned) || this.#foreignCalls(call).has(tag(call.digest)))
      receipts.push(receiptOf(UNVERSIONED, tag(this.job), tag(call.digest), call.tool));
    return { output, receipts: [...receipts, ...rereads] };
  }

  #noteRereads({ reads }: Versions, reading: Reading): string[] {
    // A 404 need not name its resource.
    const gone = reads
      .filter(({ path }) => reading.missing.includes(path))
      .map(({ resource }) => tag(resource));
    const read = new Set([...reading.subjects, ...gone]);
    return this.conflicts.noteRead(read, new Positions(this.job, reading.receipts));
  }

  #noteFailure({ conversation, digest }: Call, { reads }: Versions, reading: Reading): void {
    this.retain(new Positions(this.job, reading.receipts));
    for (const read of reads)
      if (reading.missing.includes(read.path)) this.#gone.add(JSON.stringify([conversation, read]));
    // An MCP tool has no status by which to tell a deleted object from another failure.
    if (reading.missing.length > 0 || !reading.hasMadeRequest) this.#failed.add(conversation + tag(digest));
  }

  versions(call: Call, inherited: string[] = []): Versions {
    const versions = new Versions([...inherited, ...call.receipts]);
    versions.forget((read) => this.#gone.has(JSON.stringify([call.conversation, read])));
    return versions;
  }

  positions(call: Call, parent?: Positions): Positions {
    const inherited = parent ? [...parent.carried(), ...parent.directReceipts()] : [];
    const positions = new Positions(this.job, [...inherited, ...call.receipts], this.worker.moves.origins);
    for (const [earlier, receipts] of this.#absences)
      if (earlier.delegation === call.delegation && earlier.reply !== call.reply) positions.apply(receipts);
    positions.recall(this.#oldest);
    return positions;
  }

  retain(positions: Positions): void {
    this.#oldest.apply(positions.carried());
  }

  /** Returns the tools whose gateway reads are from another job, so that this one cannot check them. */
  toRepeat(call: Call): string[] {
    const tools = this.#hasUnnamedForeignRead(call) ? this.tools : new Set(this.#foreignCalls(call).values());
    return [...tools].sort();
  }

  #foreignCalls(call: Call): Map<string, string> {
    const tools = new Map<string, string>();
    for (const [kind, job, digest, tool] of call.receipts.map(fieldsOf)) {
      if (kind !== UNVERSIONED || !this.tools.has(tool)) continue;
      if (job === tag(this.job) || this.#failed.has(call.conversation + digest)) tools.delete(digest);
      else tools.set(digest, tool);
    }
    return tools;
  }

  /** A stored conversation can have a receipt that is only a window, so any read in this job has to stand for it. */
  #hasUnnamedForeignRead(call: Call): boolean {
    if (readWindows(this.job, call).length > 0) return false;

    const { receipts, conversation } = call;
    const parents = conversation
      .split("/")
      .map((_, depth, names) => [...names.slice(0, depth), ""].join("/"));
    const own = parents.map((each) => `r${shortHash(this.job, each)}`);
    const named = new Set(
      receipts.filter((_, at) =>
        [READ, GONE, UNVERSIONED, TOOL, POSITION].includes(fieldsOf(receipts[at + 1] ?? "")[0]),
      ),
    );
    return receipts
      .filter((each) => each.startsWith("r") && !named.has(each))
      .map((each) => each.split("-"))
      .some(([owner, start, end]) => !own.includes(owner!) && start !== end);
  }
}
