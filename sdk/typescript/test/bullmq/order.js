// A job whose retries shuffle, reword, omit, add and undo writes, and the oracle for its effects.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { AlreadyWritten, gatewayFetch, guardFetch } from "ringfence";

/** From this attempt on, nothing goes wrong. */
export const CALM_ATTEMPT = 4;

/** Returns a generator of integers below its argument. */
export function randomOf(...seed) {
  let count = 0;
  return (limit) => createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32BE() % limit;
}

/** Returns a function that sends an effect, such as "comment ann", to the shop at `url`. */
function writerOf(lease, url, defaults) {
  return (effect, { text, query, ...rest }) => {
    const [action, item] = effect.split(" ");
    const options = { ...defaults, ...rest };
    const isDirect = url.endsWith("guarded");
    const fetch = isDirect ? guardFetch(lease, options) : gatewayFetch(lease, { url, ...options });
    return fetch(`${url}/${lease.job}/${action}${query}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify({ item, text }),
    });
  };
}

/** Returns the ID that a write has created, as the guide does. */
async function idOf(writing) {
  const response = await writing.catch((error) => {
    if (error instanceof AlreadyWritten) return error.response;
    throw error;
  });
  return (await response.json()).id;
}

function planOf(seed, attempt) {
  const random = randomOf("plan", seed, attempt);
  const users = ["ann", "bob", "eve", "joe"];
  const comments = Array.from(
    { length: 2 + random(2) },
    () => `comment ${users.splice(random(users.length), 1)}`,
  );
  return { comments, random, fails: attempt < CALM_ATTEMPT && random(3) === 0 };
}

/** Each style returns a function that ensures one effect. */
const STYLES = {
  steps: (lease, send) => (effect) =>
    lease.step(effect, effect, () => idOf(send(effect)), {
      undoes: effect === "release" ? "reserve" : undefined,
    }),

  async resuming(lease, send) {
    const { writes } = await lease.resume();
    assert.deepEqual(
      writes.filter(({ outcome }) => outcome === "unknown"),
      [],
    );
    const done = writes.filter(({ outcome }) => outcome === "done").map(({ name }) => name);
    return async (effect) => {
      const isReserved = done.lastIndexOf("reserve") > done.lastIndexOf("release");
      if ({ reserve: isReserved, release: !isReserved }[effect] ?? done.includes(effect)) return;
      const response = await send(effect);
      if (!response.ok) throw new Error(await response.text());
      done.push(effect);
    };
  },
};

export async function processOrder(lease, { style, url, seed }, attempt, fetch) {
  const { comments, random, fails } = planOf(seed, attempt);
  const write = writerOf(lease, url, { fetch });
  const ensure = await STYLES[style](lease, (effect) => {
    const options = { name: effect, text: `wording ${random(2)}`, query: `?reason=${random(2)}` };
    const retries = random(2);
    return write(effect, options).catch((error) =>
      retries && error.inDoubt ? write(effect, options) : Promise.reject(error),
    );
  });

  await ensure("reserve");
  try {
    for (const comment of comments) await ensure(comment);
    if (fails) throw new RangeError("the payment failed");
  } catch (error) {
    await ensure("release");
    throw error;
  }
  await ensure("ship");
}

/** Returns what is wrong with the service's rows of a job that `attempt` has finished. */
export function violations(effects, seed, attempt) {
  const wanted = [...planOf(seed, attempt).comments, "ship"];
  const found = wanted.filter((effect) => !effects.includes(effect)).map((effect) => `skipped ${effect}`);
  let isReserved = false;
  for (const [index, effect] of effects.entries()) {
    if (effect === "reserve" || effect === "release") {
      if (isReserved === (effect === "reserve")) found.push(`repeated ${effect}`);
      isReserved = effect === "reserve";
    } else if (effects.indexOf(effect) < index) found.push(`repeated ${effect}`);
    if (effect === "ship" && !isReserved) found.push("shipped unreserved");
  }
  return isReserved ? found : [...found, "skipped reserve"];
}
