// The lock delays that keep a waiter from a scope that no run holds.

import { RunLink } from "../components/links.js";
import { Countdown } from "../components/time.js";
import { html } from "../lib/ui.js";
import { useExplanation } from "./causes.js";

/** A tree of scopes can have many of these. */
const INTERVAL_MS = 30_000;

/** @param {{lease: string}} props */
export function LockDelays({ lease }) {
  const { data, receivedAt } = useExplanation(lease, INTERVAL_MS);
  const delays = data?.waits[0]?.blockers.filter((link) => link.conflict.state === "ended") ?? [];

  return delays.map(
    ({ conflict, run_name: name }) => html`<p key=${conflict.lease} class="small lock-delay">
      <${RunLink} id=${conflict.run} name=${name} /> has lost its lease, whose lock delay ends
      in <${Countdown} ms=${conflict.expires_in_ms} receivedAt=${receivedAt} />.
    </p>`,
  );
}
