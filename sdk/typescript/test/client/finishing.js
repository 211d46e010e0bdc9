import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { Ledger } from "../../dist/agents/ledger.js";
import { awaitedApprovals, blocks, rereadReceipt, rowOf, toldReceipt } from "../../dist/agents/table.js";

const { cases } = JSON.parse(readFileSync(new URL("../../../vectors/finishing.json", import.meta.url)));

describe("the table of an agent's calls", () => {
  for (const { name, attempt, history, requests = {}, told = {}, read = [], ...expected } of cases) {
    it(name, () => {
      const entries = history.map((entry, at) => ({ ...entry, order: at + 1 }));
      const ledger = new Ledger("job", attempt, entries, true);
      const receipts = ledger.records.flatMap((record) => [
        ...(record.step in told ? [toldReceipt(record, told[record.step])] : []),
        ...(read.includes(record.step) ? [rereadReceipt(record)] : []),
      ]);

      const rows = ledger.openCalls().map((record) => rowOf(record, new Map(Object.entries(requests))));
      const blocking = rows.filter((row) => blocks(row, ledger, new Set(receipts)));
      assert.deepEqual(
        {
          states: Object.fromEntries(rows.map(({ record, state }) => [record.step, state])),
          blocking: blocking.map(({ record }) => record.step),
          approvals: awaitedApprovals(blocking),
        },
        expected,
      );
    });
  }
});
