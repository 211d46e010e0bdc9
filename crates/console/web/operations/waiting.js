// The leases and writes that a queued gateway write may be waiting for.

import { Section } from "../components/layout.js";
import { HolderList } from "../explore/holders.js";
import { WriteList } from "../gateway/writes.js";
import { html } from "../lib/ui.js";

/** @param {{operation: any, resource: import("../lib/poll.js").Query<any>}} props */
export function Ahead({ operation, resource: { data, stale, receivedAt } }) {
  if (!data || stale) return null;
  const holders = data.holders.filter((/** @type {any} */ holder) => holder.run !== operation.run);
  const writes = (data.writes ?? []).filter((/** @type {any} */ write) => write.role === "blocking");
  if (holders.length + writes.length === 0) return null;
  return html`<${Section} title="Now on its resource">
    ${writes.length > 0 && html`<${WriteList} writes=${writes} />`}
    ${holders.length > 0 && html`<${HolderList} scope=${operation.resource} holders=${holders} waiters=${[]} receivedAt=${receivedAt} />`}
  <//>`;
}
