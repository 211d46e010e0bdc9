/** Makes a run-once function that is called inside `take` use the worker's run and lease. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { OperationRequest, WriteSetEntry } from "../common/types.js";
import type { Context } from "../once/intent.js";

export interface Takeover extends Required<Context> {
  writeSet: readonly WriteSetEntry[];
  /** A callback that outlives a finished job is no longer part of it. */
  isFinished: boolean;
}

export const takeovers = new AsyncLocalStorage<Takeover>();

/** Returns the handles for one call. Only the worker's run has the same principal on every worker. */
export function withinTakeover(context: Context, { resource }: OperationRequest): Context {
  const takeover = takeovers.getStore();
  if (!takeover || takeover.isFinished || context.run) return context;
  const { client, run, lease, writeSet } = takeover;
  // A client with another token may belong to another cluster or tenant.
  if (!client.session.hasCredentialOf(context.client.session)) return context;
  lease.checkHeld();
  return { client, run, lease: writeSet.some(({ scope }) => covers(scope, resource)) ? lease : undefined };
}

function covers(scope: string, resource: string): boolean {
  return scope.endsWith("**") ? `${resource}/`.startsWith(scope.slice(0, -2)) : scope === resource;
}
