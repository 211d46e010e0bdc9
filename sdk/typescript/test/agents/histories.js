// Runs seeded histories of parallel tasks, and prints their counts. tests/e2e/jobs/agents/histories.py explains them.
import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { Client, guardFetch, resourcesToRead } from "ringfence";

const MAX_TRIES = 40;
const [url, store, firstSeed, endSeed] = process.argv.slice(-4);
const isPlain = process.argv.includes("--plain");
const counts = { finished: 0, rejected: 0, lost: 0, stuck: 0 };
const json = (method, text, etag) => ({
  method,
  headers: { "Content-Type": "application/json", ...(etag && { "If-Match": etag }) },
  body: JSON.stringify({ text }),
});

async function runHistory(seed, id, lease) {
  const [note, words, turns] = [`${url}/notes/${id}`, [], []];
  let [draws, onYield] = [0, () => {}];
  const below = (limit) => createHash("sha256").update(`${seed} ${draws++}`).digest().readUInt32BE() % limit;
  const turn = () => new Promise((resolve) => onYield(turns.push(resolve)));
  const appendAsPerson = async (text) => (await fetch(`${url}/people/${id}`, json("POST", text))).json();

  async function inTurns(input, init) {
    await turn();
    const response = await fetch(input, init);
    await turn();
    return response;
  }
  const shared = guardFetch(lease, { fetch: inTurns });

  /** A task makes its first try with `send`, and with `--plain` its retries too. Otherwise they have `rereads`. */
  function newTask(send) {
    const rereads = [];
    let needsEtag = false;
    const task = {
      read: async (query = "") => (await send(note + query)).text(),
      async write(method, text, path = "", etag = undefined) {
        const response = await send(note + path, json(method, text, etag));
        assert.ok([200, 303, 412, 428].includes(response.status), String(response.status));
        if (response.status < 400) return true;
        counts.rejected++;
        rereads.push(...(await resourcesToRead(response)));
        needsEtag = (await response.text()).includes("If-Match");
        if (!isPlain || send !== shared) send = guardFetch(lease, { fetch: inTurns, rereads });
        return false;
      },
      async finish(word, isSaved) {
        for (let tries = 0; tries < MAX_TRIES && !isSaved; tries++) {
          const read = await send(note);
          isSaved = await task.write(
            "PUT",
            (await read.text()) + word,
            "",
            needsEtag && read.headers.get("ETag"),
          );
        }
        counts[isSaved ? "finished" : "stuck"]++;
        if (isSaved) words.push(word);
      },
    };
    return task;
  }

  async function person(word) {
    for (let waits = below(13); waits > 0; waits--) await turn();
    await appendAsPerson(word);
    words.push(word);
  }
  async function editor(word, { read, write, finish }, query) {
    await finish(word, await write("PUT", (await read(query)) + word));
  }
  const downloader = (word, task) => editor(word, task, `?store=${store}`);
  async function poller(word, task) {
    await task.read();
    await editor(word, task);
  }
  async function blindRetrier(word, { read, write, finish }) {
    const text = (await read()) + word;
    let isSaved = false;
    for (let tries = 0; tries < 3 && !(isSaved = await write("PUT", text)); tries++) await read();
    await finish(word, isSaved);
  }
  async function saverAfterAction(word, { read, write, finish }) {
    const [text, action] = [await read(), word.replace(".", "a.")];
    if (await write("POST", action, "/append")) await finish(action, true);
    await finish(word, await write("PUT", text + word));
  }
  async function doubleSaver(word, { read, write, finish }) {
    const [text, second] = [(await read()) + word, word.replace(".", "b.")];
    const isSaved = await write("PUT", text);
    await finish(word, isSaved);
    if (isSaved) await finish(second, await write("PUT", text + second));
  }

  await appendAsPerson(".");
  const kinds = [editor, downloader, poller, blindRetrier, saverAfterAction, doubleSaver];
  const actors = [person, person, ...Array.from({ length: 1 + below(3) }, () => kinds[below(kinds.length)])];
  const tasks = actors.map((actor, number) =>
    turn()
      .then(() => actor(`w${number}.`, newTask(shared)))
      .finally(() => onYield()),
  );
  while (turns.length > 0)
    await new Promise((resolve) => {
      onYield = resolve;
      turns.splice(below(turns.length), 1)[0]();
    });
  await Promise.all(tasks);

  const text = await appendAsPerson("");
  counts.lost += words.filter((word) => !text.includes(word)).length;
}

const client = new Client();
for (let seed = Number(firstSeed); seed < Number(endSeed); seed++) {
  const id = randomUUID();
  await client.run("edit", (run) => run.lease(`note/${id}`, (lease) => runHistory(seed, id, lease)));
}
console.log(JSON.stringify(counts));
