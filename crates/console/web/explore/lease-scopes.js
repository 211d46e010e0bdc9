// The scopes of a lease in one line. A waiter with a pool can have an empty write set.

import { ResourceLink } from "../components/links.js";
import { humanize } from "../lib/format.js";
import { html } from "../lib/ui.js";

/** @import { Lease, WriteSetEntry } from "./types.js" */

/** @param {{entries: WriteSetEntry[]}} props */
export const FirstScope = ({ entries: [first, ...others] }) =>
  html`<${ResourceLink} resource=${first.scope} />${others.length > 0 && ` and ${others.length} more`}`;

/**
 * Returns the number of members that a lease needs of its pool, as a sentence has it.
 * @param {Lease} lease
 */
export const memberCount = (lease) => String(lease.pool_count ?? "one");

/** @param {{lease: Lease}} props */
export function LeaseScopes({ lease }) {
  const { write_set: fixed, pool } = lease;
  const count = fixed.length > 0 ? `, with ${memberCount(lease)}` : humanize(memberCount(lease));
  return html`<span>
    ${fixed.length > 0 && html`<${FirstScope} entries=${fixed} />`}${pool && html`${count} of <${FirstScope} entries=${pool} />`}
  </span>`;
}
