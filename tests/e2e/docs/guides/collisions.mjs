// Runs `update` from the TypeScript guard's guide against collisions. Each writer appends its name to a note.
import { Client, guardFetch } from "ringfence";
import { update } from "./add-tea.js";

const NOTES = `${process.argv[2]}/notes`;
const as = (user) => ({
  Authorization: `Bearer ${user}-token`,
  "Content-Type": "application/json",
});

async function create(text, send = fetch, user = "ann") {
  const response = await send(NOTES, {
    method: "POST",
    headers: as(user),
    body: JSON.stringify({ text }),
  });
  return (await response.json()).id;
}

async function editAsAnn(id) {
  const { text } = await (
    await fetch(`${NOTES}/${id}`, { headers: as("ann") })
  ).json();
  await fetch(`${NOTES}/${id}`, {
    method: "PUT",
    headers: as("ann"),
    body: JSON.stringify({ text: `${text} ann` }),
  });
}

/** Returns a `decide` whose calls first await these actions, one each. */
function appending(name, ...meanwhile) {
  return async (text) => {
    await meanwhile.shift()?.();
    return `${text} ${name}`;
  };
}

function signal() {
  let raise;
  const raised = new Promise((resolve) => (raise = resolve));
  return { raise, raised };
}

async function inRun(work) {
  const scopes = ["note/**", "notes/new"].map((scope) => ({
    scope,
    mode: "optimistic",
  }));
  const run = await new Client().run("collide");
  await run.lease(scopes, { waitMs: 60_000 }, work);
  await run.end();
}

// After Ann's edit, the agent reads something else. A URL with a query is not a direct read, like a list.
for (const [name, path] of Object.entries({
  list: () => "1?all",
  other: () => "1",
  same: (id) => id,
})) {
  const id = await create(name);
  await inRun((lease) => {
    const read = () =>
      guardFetch(lease)(`${NOTES}/${path(id)}`, { headers: as("bot") });
    const collide = () => editAsAnn(id).then(read);
    return update(lease, id, appending("bot", collide));
  });
}

await inRun(async (lease) => {
  const id = await create("create", guardFetch(lease), "bot");
  const collide = () => editAsAnn(id);
  await update(lease, id, appending("bot", collide));
});

// The second task saves its old copy while the first one decides, after Ann's edit and without it.
for (const hasEdit of [true, false]) {
  const id = await create("tasks");
  await inRun(async (lease) => {
    const [hasRead, maySave] = [signal(), signal()];
    const wait = () => (hasRead.raise(), maySave.raised);
    const second = update(lease, id, appending("second", wait));
    await hasRead.raised;

    const letSave = () => (maySave.raise(), second);
    await update(
      lease,
      id,
      appending("first", ...(hasEdit ? [() => editAsAnn(id)] : []), letSave),
    );
  });
}
