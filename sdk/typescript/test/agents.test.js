// The decisions of an agent's job. sdk/python/tests/agents reads the same vectors.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { Unfinished } from "ringfence/ai";
import { Conflicts } from "../dist/agents/checks/conflicts.js";
import { AttemptState, decideWrite, unknownWrite } from "../dist/agents/checks/decisions.js";
import { kindOf } from "../dist/agents/common/failures.js";
import { Finishing } from "../dist/agents/checks/finishing.js";
import { Ledger } from "../dist/agents/history/ledger.js";
import { Positions } from "../dist/agents/conversation/positions.js";
import { Reading } from "../dist/agents/execution/requests.js";
import { requestOf, rereadReceipt, rowOf, toldReceipt } from "../dist/agents/history/table.js";
import { hold } from "../dist/agents/execution/texts.js";
import { undoneWork } from "../dist/agents/history/undone.js";
import { tag, Versions } from "../dist/agents/conversation/versions.js";

const DISMISS = { all: () => true };
const POSITION = `${"a".repeat(20)}.${"1".padStart(13, "0")}`;

function describeVectors(title, file, check) {
  const { cases } = JSON.parse(readFileSync(new URL(`../../vectors/${file}.json`, import.meta.url)));
  describe(title, () => {
    for (const each of cases) it(each.name, () => check(each));
  });
}

function ledgerOf({ attempt, history }, job = "job") {
  const entries = history.map(({ tool, ...entry }, at) => ({
    number: at + 1,
    order: at + 1,
    ...entry,
    arguments: `${tool.name} ${entry.arguments}`,
    tool: { conversation: "", reply: "", ...tool, arguments: entry.name },
  }));
  return new Ledger(job, attempt, entries);
}

function callOf({ arguments: name, id = "new#0", tool = "save", conversation = "" }, receipts = []) {
  return {
    tool,
    arguments: name,
    id,
    reply: id.split("#")[0],
    digest: `${tool} ${name}`,
    conversation,
    receipts,
  };
}

function refusalOf(finishing, ...input) {
  try {
    finishing.check(...input);
  } catch (error) {
    assert.ok(error instanceof Unfinished, error);
    return error;
  }
}

function stateOf({ told = {}, read = [], held = [], waiting = [], started = [] }, { records }) {
  const state = new AttemptState();
  for (const record of records) {
    if (record.step in told) state.told.add(toldReceipt(record, told[record.step]));
    if (read.includes(record.step)) state.told.add(rereadReceipt(record));
  }
  for (const name of held) state.noteHeld(callOf({ arguments: name }));
  for (const name of waiting) state.waiting.add(callOf({ arguments: name }));
  for (const name of started) state.noteStart(callOf({ arguments: name }));
  return state;
}

function conflict(name = "a", resource = "doc/1", label = "failure=stale;at=pin") {
  const tool = { name: "save", reply: `${name}#0;${label};on=${tag(resource)}` };
  return { name, arguments: name, outcome: "not_done", called_in: 1, tool };
}

function directReads(resources = []) {
  return new Positions("job", [
    `p,shop,${POSITION}`,
    ...resources.map((each) => `p,shop,${POSITION},${each}`),
  ]);
}

describeVectors("the decision about a writing call", "tool-calls", (vector) => {
  const earlier = { ...vector, history: vector.seen_history ?? vector.history };
  const seen = ledgerOf(earlier, vector.seen_in).records.filter(({ step }) => vector.seen?.includes(step));
  const call = callOf(
    vector.call,
    seen.map(({ receipt }) => receipt),
  );
  const state = new AttemptState();
  for (const id of vector.without_effect ?? []) state.withoutEffect.add(id);

  if ("may_delegate" in vector)
    assert.equal(ledgerOf(vector).hasSeenWrites(call, { isDelegation: true }), vector.may_delegate);

  const decision = decideWrite(ledgerOf(vector), call, vector.guarded ?? ["save", "add"], state);
  if (vector.decision === "resolve") assert.match(decision.message, /ringfence job resolve/);
  else assert.deepEqual([decision.action, decision.record?.step], [vector.decision, vector.step]);
});

describeVectors("the kind of a failed write", "write-failures", async ({ status, problem, ...vector }) => {
  const headers = { ...vector.headers, ...(problem && { "Content-Type": "application/problem+json" }) };
  const response = new Response(JSON.stringify(problem), { status, headers });
  assert.equal(await kindOf(response, vector.is_gateway ?? false), vector.kind);
});

describeVectors("the calls that block a job", "finishing", async (vector) => {
  const ledger = ledgerOf(vector);
  const rows = ledger.openCalls().map((each) => rowOf(each, new Map(Object.entries(vector.requests ?? {}))));
  assert.deepEqual(Object.fromEntries(rows.map(({ record, state }) => [record.step, state])), vector.states);
  const parts = rows.map(({ record }) => [...record.parts.keys()]);
  if (vector.parts) assert.deepEqual(parts, vector.parts);
  assert.ok(hold([], new Map(), rows, new Versions()).includes(vector.notice ?? ""));

  const finishing = new Finishing(stateOf(vector, ledger), new Conflicts());
  const error = refusalOf(finishing, ledger, rows, DISMISS[vector.dismiss]);
  assert.deepEqual(error?.calls.map((each) => each.arguments) ?? [], vector.blocking);
  assert.deepEqual(error?.approvals ?? [], vector.approvals);
  if (vector.advice) assert.ok(error.message.includes(vector.advice), error.message);
  const given = error?.calls.map(({ status = null, approval = null }) => [status, approval]);
  if (vector.details) assert.deepEqual(given, vector.details);
  if (!vector.unapplied) return;

  const unapplied = await finishing.unapplied(ledger, rows, ({ subjects }) => subjects);
  assert.deepEqual(
    unapplied.map((each) => [
      each.arguments,
      each.state,
      ...each.laterWrites.map((later) => later.arguments),
    ]),
    vector.unapplied,
  );
});

describeVectors(
  "the state of a request for approval",
  "approval-states",
  ({ operation, approval, state }) => {
    assert.deepEqual(
      requestOf(operation, approval),
      state === "pending" ? { state, approval: "apr_1" } : { state },
    );
  },
);

describeVectors("the reads that clear a conflict", "conflicts", ({ resources, reads, ...vector }) => {
  const { attempt = 1, earlier } = vector;
  const [ledger, conflicts] = [ledgerOf({ attempt, history: [conflict()] }), new Conflicts()];
  if (earlier) {
    const history = [conflict("a", "doc/1", earlier.label), conflict("b", "doc/9")];
    conflicts.noteEarlier(ledgerOf({ attempt: earlier.attempt, history }));
  }
  conflicts.noteOpen(ledger);
  const [record] = ledger.records;
  if (resources)
    conflicts.notePositions(
      record,
      { resources, unreadService: vector.unread_service },
      directReads(vector.seen),
    );

  const finishing = new Finishing(new AttemptState(), conflicts);
  const blocks = reads.map((read) => {
    conflicts.noteRead(new Set(read.map((each) => tag(each))), directReads(read));
    return refusalOf(finishing, ledger, [rowOf(record, new Map())]) !== undefined;
  });
  assert.deepEqual(blocks, vector.blocks);
});

it("a read clears only its own conflict", () => {
  const ledger = ledgerOf({ attempt: 1, history: [conflict(), conflict("b", "doc/2")] });
  const conflicts = new Conflicts();
  conflicts.noteOpen(ledger);
  conflicts.noteRead(new Set([tag("doc/1")]), new Positions("job"));

  const rows = ledger.records.map((each) => rowOf(each, new Map()));
  const { calls } = refusalOf(new Finishing(new AttemptState(), conflicts), ledger, rows);
  assert.deepEqual(
    calls.map((each) => each.arguments),
    ["b"],
  );
});

it("a retry is advised only if its lookup can settle the write", () => {
  const entry = {
    name: "a",
    attempt: 1,
    outcome: "unknown",
    target: "PUT http://shop/1",
    tool: { name: "save" },
  };
  const [ledger, state] = [ledgerOf({ attempt: 1, history: [entry] }), new AttemptState()];
  const [unknown] = ledger.unknown;
  state.noteUnknown(ledger);
  assert.match(unknownWrite(ledger, unknown, state).message, /retry the job/);
  assert.match(unknownWrite(ledger, { ...unknown, operation: "op_1" }, state).message, /job resolve/);
  state.noteUnknown(ledgerOf({ attempt: 2, history: [entry] }));
  assert.match(unknownWrite(ledger, unknown, state).message, /job resolve/);
});

it("a call that runs again must declare again that it had no effect", () => {
  const state = new AttemptState();
  state.withoutEffect.add("a#0").add("b#0");
  state.noteStart(callOf({ arguments: "a", id: "a#0" }));
  assert.deepEqual([...state.withoutEffect], ["b#0"]);
});

it("a hold has a limited size", () => {
  const entry = { outcome: "done", is_finished: true, tool: { name: "add" } };
  const history = Array.from({ length: 12 }, (_, at) => ({ ...entry, name: at + "é".repeat(2000) }));
  const text = hold(ledgerOf({ attempt: 1, history }).records, new Map(), [], new Versions());
  assert.ok(text.split("\n- add").length === 13 && Buffer.byteLength(text) < 30_000);
});

/** A text can be a character, its count and an ending. `times` repeats a call. */
function expand(calls) {
  const textOf = (value) => (Array.isArray(value) ? value[0].repeat(value[1]) + value[2] : value);
  return calls.flatMap(({ times = 1, ...call }) => {
    const fields = Object.entries({ tool: "save", arguments: "{}", state: "held", ...call });
    return Array(times).fill(Object.fromEntries(fields.map(([name, value]) => [name, textOf(value)])));
  });
}

describeVectors("the calls that a job stores", "undone-work", ({ calls, stored, count }) => {
  const unapplied = expand(calls).map(({ later, ...call }) => ({
    ...call,
    laterWrites: later ? [{ tool: "save" }] : [],
  }));
  const sent = JSON.parse(JSON.stringify(undoneWork(unapplied, ({ tool }) => tool === "private")));
  assert.deepEqual(sent, calls.length > 0 ? { unapplied_calls: expand(stored), unapplied_count: count } : {});
});

describe("the responses that count as a direct read", () => {
  function hasRead(status, headers = {}) {
    const reading = new Reading("show");
    reading.onResponse("GET", "http://shop.test/products/1", new Response(null, { status, headers }), false);
    return reading.subjects.length > 0;
  }

  it("include one that shows the resource, or that it is gone", () => {
    for (const status of [200, 304, 404, 410]) assert.ok(hasRead(status), String(status));
  });

  it("include no other error", () => {
    for (const status of [400, 401, 403, 409, 412, 429, 500]) assert.ok(!hasRead(status), String(status));
    assert.ok(!hasRead(404, { "Ringfence-Error": "not_found" }));
  });
});
