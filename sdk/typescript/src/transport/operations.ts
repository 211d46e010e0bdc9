/** Questions about operations that both jobs and run-once functions ask. */
import type { Operation } from "../common/types.js";
import type { Api } from "./api.js";

/** Returns the operation that the caller's principal claimed with this key. */
export async function findByKey(api: Api, key: string, signal?: AbortSignal): Promise<Operation | undefined> {
  for await (const operation of api.operations({ key }, { signal })) return operation;
  return undefined;
}
