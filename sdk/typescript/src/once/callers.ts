/** Detection of a call that still intends to execute a queued operation, which another command must not replace. */
import { hasCode } from "../common/errors.js";
import { sleep } from "../common/time.js";
import type { LeaseInfo, Operation } from "../common/types.js";
import type { Api } from "../transport/api.js";

/** Time for a call in another process to get from its claim to its lease request. */
const SECOND_LOOK_MS = 1000;
const MAX_LEFT = 1024;

/** The operation of each call in progress in this process. */
const active = new Map<object, string>();
/** The operations of the calls that ended most recently. */
const left = new Set<string>();

export function enter(call: object, operation: string): void {
  active.set(call, operation);
}

export function leave(call: object): void {
  const operation = active.get(call);
  active.delete(call);
  if (operation && left.add(operation).size > MAX_LEFT) left.delete(left.values().next().value!);
}

/** `api` is the asking call's run, if it has one. */
export async function hasCaller(
  api: Api & { id?: string },
  operation: Operation,
  signal?: AbortSignal,
): Promise<boolean> {
  const look = async () =>
    [...active.values()].includes(operation.id) || (await hasLease(api, operation, signal));
  if (await look()) return true;
  if (left.has(operation.id)) return false;
  await sleep(SECOND_LOOK_MS, signal);
  return look();
}

/** A call names its operation in its lease's `purpose`, unless it uses a lease that its run already holds. */
async function hasLease(
  api: Api & { id?: string },
  operation: Operation,
  signal?: AbortSignal,
): Promise<boolean> {
  const { holders, waiting } = await api.getResource(operation.resource, { signal });
  if (holders.some(({ run }) => run === operation.run && run !== api.id)) return true;
  for (const { lease } of [...holders, ...waiting])
    if ((await findLease(api, lease, signal))?.purpose === operation.id) return true;
  return false;
}

function findLease(api: Api, id: string, signal?: AbortSignal): Promise<LeaseInfo | undefined> {
  return api.getLease(id, { signal }).catch((error) => {
    if (hasCode(error, "not_found", "lease_ended")) return undefined;
    throw error;
  });
}
