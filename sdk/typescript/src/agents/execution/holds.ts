/** Answers a call that does not run with the job's earlier calls. */
import type { TakenLease } from "../../lease.js";
import { debugJob } from "../../common/log.js";
import { rowsOf } from "./approvals.js";
import type { Call, Outcome } from "../common/calls.js";
import { type CallRecord, latest, type Ledger, readReceipt, readWindows } from "../history/ledger.js";
import { generalReceipts, NO_SERVICE, Positions } from "../conversation/positions.js";
import type { Reads } from "./reads.js";
import { WRITER } from "../common/receipts.js";
import type { Steps } from "./steps.js";
import { isShown, type Row } from "../history/table.js";
import * as texts from "./texts.js";
import { Turns } from "../common/turns.js";

const MAX_RESULTS = 20;
const MAX_WINDOWS = 20;
const MAX_RESOURCES = 20;

export class Holds {
  readonly #turns = new Turns();
  /** The first reply of each conversation in this attempt, and whether it is held. */
  readonly #firstReplies = new Map<string, { reply: string; isHeld: boolean }>();
  /** For each held reply, the call that has got the list, and its text. */
  readonly #listed = new Map<string, { id: string; notice: string }>();

  constructor(
    private readonly lease: TakenLease,
    private readonly steps: Steps,
    private readonly reads: Reads,
  ) {}

  /**
   * Holds a conversation's first reply if it does not show the present state of every call. Later replies pass, or a
   * conversation that keeps only its last results would never get further.
   */
  async notice(call: Call, readLedger: () => Promise<Ledger>): Promise<Outcome | undefined> {
    const { delegation } = call;
    if (this.steps.worker.attempt === 1 && !delegation) return undefined;

    return this.#turns.take(async () => {
      let first = this.#firstReplies.get(delegation);
      if (first && (first.reply !== call.reply || !first.isHeld)) return undefined;

      const ledger = await readLedger();
      const rows = await this.#unshown(ledger, call);
      if (!first) {
        // A reply that continues from a checkpoint must replay its calls, so the next one is checked.
        if (ledger.records.some(({ reply }) => `${reply}/`.startsWith(`${call.reply}/`))) return undefined;
        first = { reply: call.reply, isHeld: rows.length > 0 || !ledger.hasSeenWrites(call) };
        this.#firstReplies.set(delegation, first);
      }
      return first.isHeld ? this.#list(ledger, call, rows) : undefined;
    });
  }

  async hold(ledger: Ledger, call: Call): Promise<Outcome> {
    return this.#list(ledger, call, await this.#unshown(ledger, call));
  }

  async #unshown(ledger: Ledger, call: Call): Promise<Row[]> {
    const seen = new Set(call.receipts);
    const rows = await rowsOf(this.lease, ledger.openCalls(call.conversation));
    return rows.filter((each) => !isShown(each, seen));
  }

  async #list(ledger: Ledger, call: Call, rows: Row[]): Promise<Outcome> {
    const { job } = this.lease;
    debugJob(this.lease, "holding a call of %s, whose conversation lacks receipts", call.tool);
    const writes = ledger.writes(call.conversation);
    const firstUnseen = writes.findIndex((each) => !call.receipts.includes(each.receipt));
    const unseen = firstUnseen < 0 ? [] : writes.slice(firstUnseen);
    const versions = this.reads.versions(call);
    const { results, shown } = await this.#show(unseen, rows);
    const notice = texts.hold(unseen, results, rows, versions);

    const listed = this.#listed.get(call.reply);
    if (listed?.notice === notice && listed.id !== call.id)
      return { notice: texts.LISTED_ELSEWHERE, receipts: [] };
    this.#listed.set(call.reply, { id: call.id, notice });

    const receipts = latest(writes, call.conversation).map((each) => each.receipt);
    receipts.push(...rows.map((each) => each.receipt));
    // A conversation that keeps only its last results would otherwise lose its reads to the hold.
    const windows = readWindows(job, call).slice(-MAX_WINDOWS);
    receipts.push(...windows.map((window) => readReceipt(job, call, window)));
    receipts.push(...versions.report(MAX_RESOURCES));

    const positions = this.reads.positions(call);
    receipts.push(...shown.report(), ...positions.directReceipts(MAX_RESOURCES));
    // After an older checkpoint, the writes that the conversation has not seen can have its writer ID.
    if (unseen.length > 0 && positions.pin()) receipts.push(WRITER);
    return { notice, receipts };
  }

  /**
   * Returns the results to list, and the positions of all that the model could copy from the list. Those positions would
   * bring an earlier attempt's conflict back, so after one, results are withheld.
   */
  async #show(
    writes: CallRecord[],
    rows: Row[],
  ): Promise<{ results: Map<string, string>; shown: Positions }> {
    const { job } = this.lease;
    const results = await this.steps.results(writes.slice(-MAX_RESULTS));
    const [isWithheld, shown] = [this.reads.conflicts.hasEarlier, new Positions(job)];

    for (const write of writes.slice(-MAX_RESULTS)) {
      const stored = write.entry.is_finished ? await this.steps.stored(write) : undefined;
      const receipts = stored ? new Positions(job, stored.advances).report() : pinned(write);
      if (!isWithheld) shown.apply(receipts);
      else if (receipts.length > 0) results.set(write.step, texts.returned(texts.withheld(stored?.resource)));
    }

    const others = [...writes.slice(0, -MAX_RESULTS), ...rows.map(({ record }) => record)];
    if (!isWithheld) shown.apply(others.flatMap(pinned));
    return { results, shown };
  }
}

function pinned({ label }: CallRecord): string[] {
  return generalReceipts(NO_SERVICE, label.positions?.oldest ?? []);
}
