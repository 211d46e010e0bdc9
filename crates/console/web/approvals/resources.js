// An approval names one resource and one action. Its operation has the others.

import { gatewayCall } from "../gateway/call.js";
import { useApi } from "../lib/poll.js";
import { html } from "../lib/ui.js";
import { furtherResources } from "../operations/resources.js";

/**
 * Loads a request's operation, and returns its further resources as items for a definition list. They cannot change.
 * A write to a guard can be decided without them, because its effect names them too.
 * @param {any} approval
 * @returns {{items: [string, import("../lib/ui.js").Children][], operation: any, isComplete: boolean}}
 */
export function useFurtherResources(approval) {
  const call = gatewayCall(approval.command);
  const isNeeded = Boolean(call?.hasFurtherResources);
  const path =
    isNeeded || (!call && approval.operation_id) ? `/v1/operations/${approval.operation_id}` : null;
  const { data, error } = useApi(path, {}, { intervalMs: Infinity });
  const operation = data ?? {};
  if (!isNeeded || data) return { items: furtherResources(operation), operation, isComplete: true };
  const status = html`<strong>${error ? "Could not be loaded" : "Loading…"}</strong>`;
  return { items: [["Further resources", status]], operation, isComplete: false };
}
