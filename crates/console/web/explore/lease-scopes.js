// The scopes of a lease in one line. A waiter with a pool can have an empty write set.

import { ResourceLink } from "../components/links.js";
import { html } from "../lib/ui.js";

/** @import { Lease, WriteSetEntry } from "./types.js" */

/** @param {{entries: WriteSetEntry[]}} props */
export const FirstScope = ({ entries: [first, ...others] }) =>
  html`<${ResourceLink} resource=${first.scope} />${others.length > 0 && ` and ${others.length} more`}`;

/** @param {{lease: Lease}} props */
export const LeaseScopes = ({ lease: { write_set: fixed, pool } }) => html`<span>
  ${fixed.length > 0 && html`<${FirstScope} entries=${fixed} />`}${pool && html`${fixed.length > 0 ? ", with one" : "One"} of <${FirstScope} entries=${pool} />`}
</span>`;
