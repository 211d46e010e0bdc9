import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { Conflicts, readsBeforeAsking } from "../../dist/agents/checks/conflicts.js";
import { formatLabel, parseLabel } from "../../dist/agents/history/label.js";
import { Ledger } from "../../dist/agents/history/ledger.js";
import { FOREIGN, PositionHeader } from "../../dist/request/position-header.js";
import { Positions, readReceipts, serviceOf } from "../../dist/agents/conversation/positions.js";
import { Writing } from "../../dist/agents/execution/requests.js";
import { routes } from "../../dist/agents/execution/routes.js";
import { Versions } from "../../dist/agents/conversation/versions.js";
import { relevantRequests, WritePositions } from "../../dist/agents/checks/write-positions.js";
import { expandPositions } from "../support/positions.js";

const vectors = (file) =>
  JSON.parse(readFileSync(new URL(`../../../vectors/${file}.json`, import.meta.url))).cases;

const expand = (text) =>
  expandPositions(text)
    .replace(/W(\d)/g, (_, digit) => digit.repeat(32))
    .replaceAll("FOREIGN", FOREIGN);
const positions = (receipts = []) => new Positions("job", receipts.map(expand));
const header = (text = "") => PositionHeader.parse(expand(text));

describe("the read positions of an agent's write", () => {
  for (const { name, receipts, trimmed, earlier, requested, own, service = "shop", ...rest } of vectors(
    "read-positions",
  )) {
    it(name, () => {
      const seen = positions(receipts);
      seen.recall(positions(trimmed));
      const label = parseLabel(
        formatLabel({ callId: "call", pin: ["a", "b"], positions: positions(earlier).pin() }),
      );
      assert.deepEqual(label.pin, ["a", "b"]);

      const requests = new Map(requested && [["step", header(requested)]]);
      const call = new WritePositions(seen, false, label.positions, requests);
      const sent = String(call.choose(service, "step", header(own), rest.is_whole_origin).header);
      assert.equal(sent.replace(/writer=(?!1{32})[0-9a-f]{32}/, "writer=NEW"), expand(rest.header));
    });
  }

  it("includes those of a service that has moved", () => {
    const [old, current] = ["http://old.test", "https://new.test"];
    const receipts = [expand(`p,${serviceOf(new URL(old), false)},A1`)];
    const sent = (moved) =>
      String(new Positions("job", receipts, moved).header(serviceOf(new URL(current), false)));
    assert.deepEqual([sent([]), sent([[old, current]])], ["", expand("A1")]);
  });

  it("has the latest direct reads that fit", () => {
    for (const { width, count } of [
      { width: 13, count: 64 },
      { width: 200, count: 25 },
    ]) {
      const names = Array.from({ length: 70 }, (_, number) => String(number).padStart(width, "0"));
      const seen = positions(names.map((name) => `p,shop,${"a".repeat(20)}.${name.slice(-13)},${name}`));
      assert.deepEqual([...header(String(seen.header("shop"))).direct.keys()], names.slice(-count));
    }
  });

  it("drops its oldest versions before any position", () => {
    const names = Array.from({ length: 64 }, (_, number) => String(number).padStart(20, "0"));
    const receipts = readReceipts("shop", header(names.map((name) => `${name}=A1,${name};7=A1`).join()));
    const sent = header(
      String(positions(["p,shop,A1", ...positions(receipts).directReceipts()]).header("shop")),
    );
    assert.deepEqual([[...sent.direct.keys()], [...sent.versions.keys()]], [names, names.slice(-41)]);
  });

  it("has the writer of a replay only if the same call has sent the write", () => {
    for (const isRepetition of [false, true]) {
      const call = new WritePositions(positions(), isRepetition);
      const receipts = call.receiptsOf("shop", header(), header("A1,writer=W1"), true);
      assert.equal(String(positions(receipts).header("shop")), expand(isRepetition ? "A1" : "A1,writer=W1"));
    }
  });
});

function ledgerOf(history) {
  const entries = history.map(({ tool, ...entry }, at) => ({
    ...entry,
    order: at + 1,
    tool: { conversation: "", ...tool },
  }));
  return new Ledger("job", 1, entries);
}

function writerAfter({
  history,
  call: { arguments: digest, id = "new#0", conversation = "" },
  receipts = [],
}) {
  const [ledger, call] = [ledgerOf(history), { digest, id, conversation, reply: id.split("#")[0] }];
  const seen = positions(["p,shop,A1", ...receipts]);
  const requests = { a: header("A1,writer=W1"), b: header("A1,writer=W2") };
  const requested = new Map(relevantRequests(ledger, call, seen).map(({ step }) => [step, requests[step]]));
  const chosen = WritePositions.of(ledger, call, seen, requested, "secret").choose("shop", "a", header());
  return positions(chosen.receipts).header("shop").writer;
}

describe("the writer of a conversation", () => {
  const names = new Map(["W1", "W2", "W3"].map((each) => [expand(each), each]));
  names.set(writerAfter({ history: [], call: { arguments: "first" } }), "FIRST");
  for (const vector of vectors("writers"))
    it(vector.name, () => assert.equal(names.get(writerAfter(vector)) ?? "NEW", vector.writer));
});

describe("the reads that let an approved call ask again", () => {
  for (const { name, service = "shop", status = 412, resources = ["line/1"], reads, ...rest } of vectors(
    "approved-conflicts",
  )) {
    it(name, () => {
      const before = [`p,${service},A1`, ...(rest.seen ?? [])];
      const toRead = readsBeforeAsking(
        { resources },
        status,
        "doc/1",
        service,
        header("A1"),
        positions(before),
      );
      const reply = formatLabel({
        callId: "a#0",
        pin: [],
        failure: { kind: "stale", status, subjects: [], toRead },
      });
      const [record] = ledgerOf([{ name: "a", outcome: "not_done", tool: { reply } }]).records;
      const conflicts = new Conflicts();
      if (!rest.attempt) {
        conflicts.noteRead(new Set(), positions(before));
        conflicts.notePositions(record, { resources }, positions(before));
      }

      for (const receipt of [...reads, ...(rest.other_reads ?? [])])
        conflicts.noteRead(new Set(), positions([receipt]));
      assert.equal(
        conflicts.lacksRead(record, positions([...(rest.is_new ? [] : before), ...reads])),
        rest.is_held,
      );
    });
  }
});

describe("a write to a route that has asked for a version", () => {
  for (const [status, problem] of [
    [400, { error: "invalid_precondition" }],
    [428, { error: "precondition_required", resources: ["order/2"] }],
  ])
    it(`is resent without one after a ${status} that asks for none`, async () => {
      routes.add("PUT http://shop.test/orders/1", "order/1");
      const call = new Writing("save", new Versions(["v,order/2,/a,5"]), [], new WritePositions(positions()));
      const request = { url: "http://shop.test/orders/2", init: { method: "PUT", headers: new Headers() } };
      const resend = call.onWrite(request, false);
      assert.deepEqual([...request.init.headers.values()], ['"5"', "order/2", "true"]);

      const init = {
        status,
        headers: { "Content-Type": "application/problem+json", "Ringfence-Resource": "order/2" },
      };
      assert.ok(await resend(Response.json(problem, init)));
      assert.ok(!(await resend(Response.json(problem, init))));
      call.onWrite(request, false);
      assert.deepEqual([...request.init.headers], []);
    });
});

describe("an agent's creation whose response was lost and not stored", () => {
  it("gives the next write its position and its writer", () => {
    const call = new Writing("save", new Versions([]), [], new WritePositions(positions()));
    const send = (method) => {
      const request = { url: "http://shop.test/notes", init: { method, headers: new Headers() } };
      call.onWrite(request, false);
      return request.init.headers.get("Ringfence-Read-Position");
    };
    send("POST");
    call.latest.noteEarlierSend({
      headers: new Headers({ "Ringfence-Read-Position": expand("A1,writer=W1") }),
    });
    assert.equal(send("PATCH"), expand("A1,writer=W1"));
  });
});
