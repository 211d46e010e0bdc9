// A run-once write that is resent after an unknown outcome. It needs the `groups` example on port 8081.

import { Client, Failed, guardFetch } from "ringfence";

type Team = { group: string; members: string[] };

const createTeam = new Client().once(
  {
    resource: ({ group }: Team) => `group/${group}`,
    action: "replace",
    slot: ({ group }) => group,
    command: ({ members }) => ({ members }),
    idempotent: true,
  },
  async ({ group, members }, attempt) => {
    const response = await guardFetch(attempt)(`http://127.0.0.1:8081/v1/groups/${group}/members`, {
      method: "PUT",
      headers: { "Content-Type": "application/json", "If-None-Match": "*" },
      body: JSON.stringify({ members }),
    });
    if (response.status === 412) throw new Failed("the group already exists");
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  },
);
console.log(await createTeam({ group: "network", members: ["ann"] }));

// Output:
// { members: [ 'ann' ] }
