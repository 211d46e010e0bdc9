// How a body reaches the guard, and how it is validated.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { RouteTable } from "ringfence/guard";
import { z } from "zod";
import { EXPRESS, FRAMEWORKS } from "../support/frameworks.js";
import { CREATE, PREVIEW, ROUTE, serve } from "../support/service.js";

const Item = z.object({ value: z.string().trim(), tags: z.array(z.string()).optional() });

export default function bodies() {
  test("a consumed or unwrapped body is a set-up error", async (t) => {
    const { guard, issuer } = await serve(t);
    const endpoint = new RouteTable(guard).write("PUT", "/:id", { ...ROUTE, versioned: false }, () => ({}));
    const commandOf = async (body, extra) => {
      const headers = { "content-type": "application/json", ...issuer.grant(5), ...PREVIEW, ...extra };
      return JSON.parse((await endpoint({ url: "/a", headers, params: { id: "a" }, body })).body).command;
    };
    const streams = (json) => [Readable.from([Buffer.from(json)]), new Blob([json]).stream()];
    for (const stream of streams("[5]")) {
      assert.deepEqual(await commandOf(stream), [5]);
      await assert.rejects(commandOf(stream), /consumed the body/);
    }
    const empty = Readable.from([]);
    await text(empty);
    assert.equal(await commandOf(empty), null);
    await assert.rejects(commandOf(undefined, { "content-length": "3" }), /consumed the body/);
    for (const body of [{ cents: 5 }, { parsed: 1, cents: 5 }, [], "5", 0, false])
      await assert.rejects(commandOf(body), /`{ parsed: value }`/);
    assert.deepEqual(await commandOf({ parsed: { cents: 5 } }), { cents: 5 });
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a schema is a command`, async (t) => {
      const { put } = await serve(t, { framework, route: { command: Item } });
      const { result, json } = await put(CREATE, '{"value": "a", "tags": [1]}');
      assert.deepEqual([result, json.field], ["400 invalid_field", "tags.0"]);
      assert.deepEqual((await put(CREATE, '{"value": " a "}')).json, { value: "a" });
    });

    const expected = framework === EXPRESS ? "500 unhandled" : "400 invalid_field";
    test(`${framework.name}: a validation error that \`command\` throws gives ${expected}`, async (t) => {
      const { result } = await serve(t, { framework, route: { command: (body) => Item.parse(body) } });
      assert.equal(await result(CREATE, "{}"), expected);
    });
  }

  test("a BigInt in the command is the route's mistake", async (t) => {
    const { put, result } = await serve(t, {
      route: { command: ({ value }) => ({ cents: typeof value === "string" ? BigInt(value) : value }) },
    });
    const response = await put(CREATE, '{"value": "5"}');
    assert.equal(response.result, "500 unhandled");
    assert.match(response.json.detail, /`cents` is a BigInt/);
    assert.equal(await result(CREATE, '{"value": 1e30}'), "422 inexact_number");
  });
}
