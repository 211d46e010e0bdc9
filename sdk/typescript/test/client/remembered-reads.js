import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { guardFetch, resourcesToRead } from "ringfence";
import { Positions, readReceipts } from "../../dist/agents/conversation/positions.js";
import { parseStored } from "../../dist/job/step-reads.js";
import { FOREIGN, PositionHeader, shortenJoined } from "../../dist/request/position-header.js";
import { directReads, Reader, RememberedReads, urlOf } from "../../dist/request/remembered.js";
import { TryPositions } from "../../dist/retry/positions.js";
import { expandPositions } from "../support/positions.js";

const POSITION = "Ringfence-Read-Position";
const { cases } = JSON.parse(
  readFileSync(new URL("../../../vectors/remembered-reads.json", import.meta.url)),
);

const expand = (text) =>
  expandPositions(text)
    .replace(/W(\d)/g, (_, digit) => digit.repeat(32))
    .replaceAll("FOREIGN", FOREIGN);
const header = (text = "") => PositionHeader.parse(expand(text));
const mapValues = (object, map) =>
  Object.fromEntries(Object.entries(object).map(([name, each]) => [name, map(each)]));
const namesOf = (length, chars) =>
  Array.from({ length }, (_, row) => `doc/${String(row).padStart(chars, "0")}`);
const joined = (names, position) =>
  expand(names.map((name) => `${name}=${position},${name};7=${position}`).join());

function checkEvents({ events }) {
  const [reads, refreshed, writers] = [new RememberedReads(), new Map(), []];
  const readers = { main: new Reader(), other: new Reader() };
  const named = (text) =>
    String(text).replace(
      /(?<=writer=)(?!1{32})\w{32}/,
      (id) => `N${writers.indexOf(id) + 1 || writers.push(id)}`,
    );

  for (const [number, { origin = "shop", ...event }] of events.entries()) {
    const reader = readers[event.reader ?? "main"];
    if (event.read) {
      reads.noteRead(origin, event.path, header(event.read));
      reader.actions.noteRead(urlOf(origin, event.path));
      reader.actions.noteShown(urlOf(origin, event.path), [...header(event.read).direct.keys()]);
      for (const reread of reader.refresh(directReads(header(event.read)))) refreshed.set(...reread);
    } else if (event.save) {
      assert.deepEqual(mapValues(reads.save(reader, refreshed), named), mapValues(event.save, expand));
    } else if (event.replay) {
      reader.actions.replay(event.replay);
    } else if ("restore" in event) {
      reads.restore(reader, event.restore ? mapValues(event.restore, expand) : undefined);
    } else {
      const write = reads.begin(
        origin,
        event.write,
        reader,
        event.method ?? "PUT",
        event.body ?? String(number),
      );
      const isPut = (event.method ?? "PUT") === "PUT";
      for (const send of event.sends) {
        assert.equal(named(write.sent), expand(send.header));
        assert.equal(
          reads.noteRejection(write, send.error, send.resources ?? []),
          send !== event.sends.at(-1),
        );
        if (send.error) continue;

        reads.noteSuccess(write, header(send.received), send.is_replay);
        const changes = { subject: send.resource ?? "", changed: send.changed };
        const stored = reader.actions.noteChanges(write.url, changes, isPut && !send.is_replay);
        assert.deepEqual(stored, send.stored ?? stored);
      }
    }
  }
}

function checkInvocation({ run = [], drafts = [], invocation, header: expected, final }) {
  const [remembered, positions] = [new RememberedReads(), new TryPositions("0".repeat(32))];
  const saved = drafts.map((draft) => (draft ? mapValues(draft, expand) : undefined));
  for (const draft of saved) remembered.restore(new Reader(), draft);
  for (const { origin = "shop", read } of [...run, ...invocation])
    remembered.noteRead(origin, "/", header(read));
  for (const [at, { read, overlaps }] of invocation.entries())
    positions.noteRead(header(read), 2 * at - (overlaps ? 1.5 : 0), 2 * at + 1);

  const choice = positions.choose(remembered.oldestOf("shop"), saved);
  assert.deepEqual(choice, { header: expand(expected).replace("N1", "0".repeat(32)), final });
}

function checkInvocationRows({ invocation_rows, key_chars, position, is_sent }) {
  const [names, positions] = [namesOf(invocation_rows, key_chars), new TryPositions("0".repeat(32))];
  for (const [at, name] of names.entries())
    positions.noteRead(header(`${name}=${position}`), 2 * at, 2 * at + 1);
  const sent = positions.choose([expand(position)], []).header;
  assert.deepEqual(sent && [...PositionHeader.parse(sent).direct.keys()], is_sent ? names : null);
}

function checkRows({ rows, key_chars, position, is_joined, direct, versions }) {
  const names = namesOf(rows, key_chars);
  const text = is_joined ? shortenJoined(joined(names, position)) : String(header(joined(names, position)));
  assert.ok(text.length <= 8160);
  assert.deepEqual([...header(text).direct.keys()], names.slice(-direct));
  assert.deepEqual([...header(text).versions.keys()], names.slice(-versions));
}

/** Returns a stand-in for a lease, and a `fetch` that gives these responses and collects the positions it gets. */
function service(...responses) {
  const sent = [];
  const fetch = async (_, { method, headers }) => {
    if (method) sent.push(new Headers(headers).get(POSITION));
    return responses.shift() ?? new Response();
  };
  return { lease: { headers: () => ({}) }, fetch, sent };
}
const read = (text) => new Response("", { headers: { [POSITION]: expand(text) } });
const conflict = () =>
  Response.json(
    { error: "stale_version", resources: ["doc/1"] },
    { status: 412, headers: { "Content-Type": "application/problem+json" } },
  );
const DOC = "http://shop.test/doc/1";

describe("the remembered reads of a run", () => {
  for (const vector of cases)
    it(vector.name, () => {
      if (vector.events) checkEvents(vector);
      else if (vector.invocation) checkInvocation(vector);
      else if (vector.invocation_rows) checkInvocationRows(vector);
      else if (vector.rows) checkRows(vector);
      else if ("stored" in vector) assert.deepEqual(parseStored(vector.stored).reads ?? null, vector.saved);
      else assert.equal(String(header(vector.parse)), expand(vector.header));
    });

  it("refreshes a resource only for the function that has it in `rereads`", async () => {
    const { lease, fetch, sent } = service(read("doc/1=A1"), conflict(), read("doc/1=A2"), read("doc/1=A3"));
    const shared = guardFetch(lease, { fetch });
    await shared(DOC);
    const inOtherTask = AsyncResource.bind((work) => work());
    const rereads = await resourcesToRead(await shared(DOC, { method: "PUT" }));
    const retry = guardFetch(lease, { fetch, rereads });
    for (const send of [shared, retry]) await inOtherTask(() => send(DOC));
    for (const send of [shared, retry]) await send(DOC, { method: "PUT", body: "new" });

    const positions = sent.map((each) => header(each).direct.get("doc/1"));
    assert.deepEqual(positions, ["A1", "A1", "A3"].map(expand));
  });

  it("lets a try build on the run's writes that ended before it began, and on no others", async () => {
    const { lease, fetch, sent } = service();
    const stub = (url, init) => (init.method ? fetch(url, init) : read("doc/1=A1"));
    const begin = async (rereads = []) => {
      const send = guardFetch(lease, { fetch: stub, rereads });
      await send(DOC);
      return () => send(DOC, { method: "PUT" });
    };
    const shared = guardFetch(lease, { fetch: stub });
    await shared(DOC);
    await shared(DOC, { method: "PUT" });
    const save = await begin();
    await save();
    await save();

    const [first, second] = [await begin(), await begin()];
    const saving = first();
    const third = await begin();
    await saving;
    await second();
    await third();
    await guardFetch(lease, { fetch: stub, rereads: [] })(DOC, { method: "PUT" });

    const writers = sent.map((each) => header(each).writer);
    const firstUses = writers.map((each) => writers.indexOf(each));
    assert.deepEqual(firstUses, [0, 0, 0, 0, 4, 5, 6]);
  });

  it("leaves a write with its own condition alone, but shortens a header that a guard would reject", async () => {
    const { lease, fetch, sent } = service(read("doc/1=A1"));
    const [send, long] = [guardFetch(lease, { fetch }), joined(namesOf(64, 36), "A1")];
    await send(DOC);
    const conditions = [
      { "If-Match": '"7"' },
      { "If-None-Match": "*" },
      { [POSITION]: "a" },
      { [POSITION]: long },
    ];
    for (const headers of conditions) await send(DOC, { method: "PUT", headers });
    assert.deepEqual(sent, [null, null, "a", shortenJoined(long)]);
    assert.ok(long.length > 8192);
  });

  it("passes on the response of a stub without headers", async () => {
    const { lease, fetch } = service({ ok: true });
    assert.deepEqual(await guardFetch(lease, { fetch })(DOC), { ok: true });
  });

  it("rejects what would leave `rereads` empty by mistake", async () => {
    const { lease } = service();
    for (const rereads of ["doc/1", resourcesToRead(conflict()), [7]])
      assert.throws(() => guardFetch(lease, { rereads }), /list of resource IDs/);
    const used = conflict();
    await used.json();
    await assert.rejects(resourcesToRead(used), /has been read/);
  });

  it("gives an agent the version of its last read, if all reads have one position", () => {
    const names = namesOf(70, 36).reverse();
    const receipts = readReceipts("shop", header(joined(names, "A1-8-7-6-5-4-3-2-1")));
    const sent = header(String(new Positions("job", receipts).header("shop")));
    assert.deepEqual([...sent.versions.keys()], names.slice(-8));
  });
});
