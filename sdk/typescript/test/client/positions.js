import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { formatLabel, parseLabel } from "../../dist/agents/label.js";
import { FOREIGN, PositionHeader } from "../../dist/agents/position-header.js";
import { Positions } from "../../dist/agents/positions.js";
import { Writing } from "../../dist/agents/requests.js";
import { routes } from "../../dist/agents/routes.js";
import { Versions } from "../../dist/agents/versions.js";
import { WritePositions } from "../../dist/agents/write-positions.js";

const { cases } = JSON.parse(readFileSync(new URL("../../../vectors/read-positions.json", import.meta.url)));

const expand = (text) =>
  text
    .replace(/([A-D])(\d)/g, (_, epoch, age) => `${epoch.toLowerCase().repeat(20)}.${age.padStart(13, "0")}`)
    .replaceAll("W1", "1".repeat(32))
    .replaceAll("FOREIGN", FOREIGN);
const positions = (receipts = []) => new Positions("job", receipts.map(expand));
const header = (text = "") => PositionHeader.parse(expand(text));

describe("the read positions of an agent's write", () => {
  for (const { name, receipts, trimmed, earlier, requested, own, service = "shop", ...rest } of cases) {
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

  it("has the writer of a replay only if the same call has sent the write", () => {
    for (const isRepetition of [false, true]) {
      const call = new WritePositions(positions(), isRepetition);
      const receipts = call.receiptsOf("shop", header(), header("A1,writer=W1"), true);
      assert.equal(String(positions(receipts).header("shop")), expand(isRepetition ? "A1" : "A1,writer=W1"));
    }
  });
});

describe("a write to a route that has asked for a version", () => {
  it("is resent without one if the route no longer takes any", async () => {
    routes.add("PUT http://shop.test/orders/1", "order/1");
    const call = new Writing(
      "save",
      new Versions(["v,order/2,/a,5"]),
      [],
      false,
      new WritePositions(positions()),
    );
    const request = { url: "http://shop.test/orders/2", init: { method: "PUT", headers: new Headers() } };
    const resend = call.onWrite(request, false);
    assert.deepEqual([...request.init.headers.values()], ['"5"', "order/2", "true"]);

    const init = { status: 400, headers: { "Content-Type": "application/problem+json" } };
    assert.ok(await resend(Response.json({ error: "invalid_precondition" }, init)));
    call.onWrite(request, false);
    assert.deepEqual([...request.init.headers], []);
  });
});
