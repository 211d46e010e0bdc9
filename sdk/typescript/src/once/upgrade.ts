/**
 * The slots that `ringfence op import` has taken from the intent stores of earlier releases.
 *
 * A store has only a digest of each command. So the imported operation has the slot's key but a command of its own,
 * which holds that digest, and every claim of the slot conflicts with it.
 */
import { fingerprint } from "../common/fingerprint.js";
import type { Operation, OperationRequest } from "../common/types.js";

export function isImported({ action }: Operation): boolean {
  return action === "import_slot";
}

export function isImportedCall(
  operation: Operation,
  { resource, action, command }: OperationRequest,
): boolean {
  const { digest } = Object(operation.command) as { digest?: unknown };
  return digest === fingerprint({ tenant: "", resource, action, command });
}
