import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { guardFetch } from "ringfence";
import { RunOrder, StepOrder } from "../../dist/request/order.js";
import { expandPositions } from "../support/positions.js";

const POSITION = "Ringfence-Read-Position";
const newLease = () => ({ headers: () => ({}) });

/**
 * Returns the number of each write that is a new writer.
 *
 * An event is `GET`, `LIST`, a method that writes, or `END` for the oldest open write. A method with `+` stays open. A path
 * and `@step` can follow. `REPLAY` starts the next attempt, which replays all steps.
 */
function newWriters(script) {
  let order = new RunOrder();
  const [open, steps, shared] = [[], new Map(), []];
  for (const event of script.split(", ")) {
    const [, kind, staysOpen, path = "/doc/1", name] = /^(\w+)(\+)?(?: (\/\S*))?(?: @(\w+))?$/.exec(event);
    if (name && !steps.has(name)) steps.set(name, new StepOrder());
    const [url, step, resource] = [
      `http://shop.test${path}`,
      steps.get(name),
      /doc\/\d/.exec(path)?.[0] ?? "doc/1",
    ];

    if (kind === "GET" || kind === "LIST") {
      order.noteRead(url, kind === "GET" ? resource : "", undefined, order.tick(), step);
    } else if (kind === "END") {
      open.shift()();
    } else if (kind === "REPLAY") {
      order = new RunOrder();
      for (const { events } of steps.values()) for (const each of events) order.replay(each);
    } else {
      const write = order.beginWrite(url, kind, 1, step);
      shared.push(write.isShared);
      open.push(() => write.end(path === "/docs" ? "doc/9" : resource));
      if (!staysOpen) open.pop()();
    }
  }
  return shared.flatMap((each, index) => (each ? [index + 1] : []));
}

async function serve(test, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  test.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

describe("the tasks of a run", () => {
  for (const [name, script, expected] of [
    ["a read and two saves", "GET, PUT, PUT", []],
    ["a loop that reads and saves", "GET, PUT, GET, PUT, GET, PUT", []],
    ["a heartbeat", "PUT, PUT, PUT", []],
    ["a list, a read and two saves", "LIST /doc, GET, PUT, PUT", []],
    ["tasks with a row each", "GET, GET /doc/2, PUT+, PUT+ /doc/2, END, END, PUT, PUT /doc/2", []],
    [
      "concurrent creates",
      "LIST /docs, LIST /docs, POST+ /docs, LIST /docs, POST+ /docs, END, END, POST /docs",
      [],
    ],
    ["two reads, for the rest of the run", "GET, GET, PUT, PUT, GET, PUT", [2, 3]],
    ["two reads that are not direct", "LIST, LIST, PUT, PUT", [2]],
    ["a read during a write", "GET, PUT+, GET, END, PUT", [2]],
    ["a write during a write", "GET, PUT+, PUT, END, PUT", [2, 3]],
    ["edits below the URL", "GET, GET, PUT, POST /doc/1/edit", [2]],
    ["a write during an edit below its URL", "POST+ /doc/1/edit, GET, PUT", [2]],
    ["an edit below a URL during its write", "GET, PUT+, POST /doc/1/edit", [2]],
    ["edits at another URL", "GET, GET, POST /edit, POST /edit, PUT", [2, 3]],
    ["concurrent edits at another URL", "GET, GET, POST+ /edit, POST /edit", [2]],
    ["a step that polls", "GET @a, GET @a, PUT @b, PUT @c", []],
    ["steps that read for themselves", "GET @a, GET @b, PUT @b, GET @c, PUT @c", []],
    ["parallel steps", "GET @a, GET @b, PUT @a, PUT @b", [2]],
    ["replayed drafts", "GET @a, GET @b, REPLAY, PUT @c, PUT @d", [2]],
    ["a replayed write beside a draft", "GET @a, GET @b, PUT @a, REPLAY, PUT @c", [2]],
    ["a replayed sequence", "GET @a, POST /edit @b, GET @c, REPLAY, PUT @d, PUT @e", []],
  ])
    it(`finds the new writers of ${name}`, () => assert.deepEqual(newWriters(script), expected));

  /** Returns a function for a note that accepts a write only with the position of its present text. */
  function note() {
    const words = [];
    const present = () => expandPositions(`doc/1=A${words.length + 1}`);
    const fetch = async (_, { method, headers, body }) => {
      await setImmediate();
      if (!method) return Response.json(words, { headers: { [POSITION]: present() } });
      if (headers.get(POSITION).includes(present())) {
        words.splice(0, Infinity, ...JSON.parse(Buffer.from(body)));
        return new Response();
      }
      const problem = { error: "stale_version", resources: ["doc/1"] };
      return Response.json(problem, { status: 412, headers: { "Content-Type": "application/problem+json" } });
    };
    const [send, url] = [guardFetch(newLease(), { fetch }), "http://shop.test/doc/1"];
    const read = async () => (await send(url)).json();
    const save = async (base) => (await send(url, { method: "PUT", body: JSON.stringify(base) })).ok;
    async function append(word, base) {
      for (let tries = 0; !(await save([...(base ?? (await read())), word])); tries++, base = undefined)
        assert.ok(tries < 4, `${word} is stuck`);
    }
    return { words, read, save, append };
  }

  it("lets four tasks finish through one function", async () => {
    const { words, append } = note();
    await Promise.all([..."abcd"].map((word) => append(word)));
    assert.deepEqual(words.sort(), [..."abcd"]);
  });

  it("gives a task's new read to no task that was started beside it", async () => {
    const { words, read, save } = note();
    const old = await read();
    words.push("person");
    const rereading = save([...old, "a"]).then(read);
    const late = rereading.then(() => save([...old, "b"]));
    assert.deepEqual([await late, words], [false, ["person"]]);
  });

  it("rejects two writes of one URL at once through a function with `rereads`", async () => {
    const send = guardFetch(newLease(), { fetch: () => setImmediate(new Response()), rereads: [] });
    const write = (method, path) => send(`http://shop.test${path}`, { method, body: "text" });
    await assert.rejects(Promise.all([write("PUT", "/doc/1"), write("PUT", "/doc/1")]), /once for each task/);
    await Promise.all([
      write("PUT", "/doc/2"),
      write("PUT", "/doc/3"),
      write("POST", "/docs"),
      write("POST", "/docs"),
    ]);
    assert.ok((await write("PUT", "/doc/2")).ok);
  });

  it("tells a second save of one read from that of a task which has read since", async () => {
    async function keepsWriter(work) {
      const kept = [];
      const fetch = async (_, { method, headers }) => {
        if (method) kept.push(headers.get(POSITION).includes("writer"));
        return new Response("", { headers: method ? {} : { [POSITION]: expandPositions("doc/1=A1") } });
      };
      const send = guardFetch(newLease(), { fetch });
      const [read, save] = [{}, { method: "PUT" }].map((init) => () => send("http://shop.test/doc/1", init));
      await setImmediate().then(() => work(read, save));
      return kept;
    }
    /** Runs requests in a context of their own, as a helper does after an `await`. */
    async function apart(...requests) {
      await setImmediate();
      for (const request of requests) await request();
    }
    const inOrder = (script) => keepsWriter((read, save) => apart(...script(read, save)));

    assert.deepEqual(await inOrder((read, save) => [read, save, () => apart(read, save), save]), [
      true,
      true,
      false,
    ]);

    // These are one task.
    for (const script of [
      (read, save) => [read, save, save, read, save],
      (read, save) => [read, () => apart(save, save), save],
      (read, save) => [read, save, ...[read, save, read, save].map((each) => () => apart(each))],
      (read, save) => [read, save, () => apart(read, save), read, save],
    ])
      assert.deepEqual(await inOrder(script), [true, true, true], String(script));
  });

  it("tells a program that polls to use `retryOnConflict`", async () => {
    const fetch = async (_, { method, headers }) => {
      if (!method) return new Response("", { headers: { [POSITION]: expandPositions("doc/1=A1") } });
      if (headers.get(POSITION).includes("writer")) return new Response();
      const problem = { error: "stale_version", detail: "doc/1 changed", resources: ["doc/1"] };
      return Response.json(problem, { status: 412, headers: { "Content-Type": "application/problem+json" } });
    };
    const send = guardFetch(newLease(), { fetch });
    const [read, save] = [{}, { method: "PUT" }].map((init) => () => send("http://shop.test/doc/1", init));
    for (const request of [read, read, save]) assert.ok((await request()).ok);
    assert.match(
      (await (await save()).json()).detail,
      /^doc\/1 changed; the run has read .* twice.*retryOnConflict/,
    );
  });
});

describe("a redirected read", () => {
  it("counts with the position of each hop", async (test) => {
    const files = await serve(test, (_, response) => response.end("content"));
    const shop = await serve(test, ({ method, headers }, response) => {
      if (method === "PUT") return response.end(headers[POSITION.toLowerCase()]);
      response.writeHead(302, { Location: files, [POSITION]: expandPositions("A1") }).end();
    });
    const send = guardFetch(newLease());
    assert.equal(await (await send(shop)).text(), "content");
    assert.match(
      await (await send(shop, { method: "PUT" })).text(),
      new RegExp(`^${expandPositions("A1")},`),
    );
  });

  it("ends as with the global `fetch`", async (test) => {
    const handler = async (request, response) => {
      const { method, headers, url } = request;
      const [status, to] = url.slice(1).split("?");
      const body = await text(request);
      if (status === "end")
        return response.end([method, headers.authorization, headers["content-type"], body].join());
      const locations = { same: "/end", other: `${other}/end`, loop: url, file: "file:///none" };
      response.writeHead(Number(status), to ? { Location: locations[to] } : {}).end();
    };
    const [shop, other] = [await serve(test, handler), await serve(test, handler)];
    const outcome = (sending) =>
      sending.then(
        async (response) => [response.status, response.url, response.redirected, await response.text()],
        (error) => error.message,
      );

    const send = guardFetch(newLease(), { read: true });
    const posted = { method: "POST", body: "query" };
    for (const path of [
      "301?same",
      "302?other",
      "303?same",
      "307?same",
      "308?other",
      "302?loop",
      "302?file",
      "302",
    ])
      for (const options of [{}, posted, { redirect: "manual" }, { redirect: "error" }]) {
        const [url, init] = [`${shop}/${path}`, { ...options, headers: { Authorization: "Bearer a" } }];
        const expected = await outcome(fetch(url, init));
        assert.deepEqual(await outcome(send(url, init)), expected, path);
        assert.deepEqual(await outcome(send(new Request(url, init))), expected, path);
      }
  });
});
