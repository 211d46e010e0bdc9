// An approval names one resource. Its operation has the others.

import { gatewayCall } from "../gateway/call.js";
import { useApi } from "../lib/poll.js";
import { html } from "../lib/ui.js";
import { furtherResources } from "../operations/resources.js";

/**
 * Loads the further resources of a gateway request, as items for a definition list. They are part of the
 * fingerprint, so they cannot change.
 * @param {any} approval
 * @returns {{items: [string, import("../lib/ui.js").Children][], isComplete: boolean}}
 */
export function useFurtherResources(approval) {
  const isNeeded = Boolean(gatewayCall(approval.command)?.hasFurtherResources);
  const path = isNeeded ? `/v1/operations/${approval.operation_id}` : null;
  const { data, error } = useApi(path, {}, { intervalMs: Infinity });
  if (!isNeeded || data) return { items: furtherResources(data ?? {}), isComplete: true };
  const status = html`<strong>${error ? "Could not be loaded" : "Loading…"}</strong>`;
  return { items: [["Further resources", status]], isComplete: false };
}
