/** A guarded route that a handler calls has a transaction of its own, which the rollback of a dry run cannot undo. */
import { AsyncLocalStorage } from "node:async_hooks";
import { Rejection } from "../common/rejection.js";

const outerHandlers = new AsyncLocalStorage<{ isRunning: boolean }>();

/** Runs the handler of a route with `summary`. A task that it leaves behind may call routes once it has returned. */
export async function withoutInnerRoutes<T>(handler: () => Promise<T>): Promise<T> {
  const outer = { isRunning: true };
  try {
    return await outerHandlers.run(outer, handler);
  } finally {
    outer.isRunning = false;
  }
}

export function checkNotInner(): void {
  if (!outerHandlers.getStore()?.isRunning) return;
  throw new Rejection(
    "forbidden",
    "a route with `summary` has called this route, which would commit before the approval; ask the service's " +
      "owner to move their shared work to a function that takes the outer route's database",
  );
}
