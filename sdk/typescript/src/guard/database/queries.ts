/** The calling conventions of `query` in `pg`: a promise, a callback, or a query object such as a cursor. */
import { AsyncResource } from "node:async_hooks";

export type Query =
  | string
  | {
      text?: string;
      name?: string;
      cursor?: { text?: string };
      submit?: unknown;
      callback?: unknown;
      types?: unknown;
    };
export type Send = (...parameters: unknown[]) => unknown;
type Callback = (error: unknown, result?: unknown) => void;

export function textOf(query: Query): string {
  return typeof query === "string" ? query : (query.text ?? query.cursor?.text ?? "");
}

export function isSubmittable(query: Query): query is { submit: unknown; handleError(error: unknown): void } {
  return typeof query !== "string" && typeof query.submit === "function";
}

/** Passes a call to `execute`, and reports its result in the way that the caller expects. */
export function withConventions(
  parameters: unknown[],
  execute: (query: Query, values: unknown) => Promise<unknown>,
): unknown {
  const [query, ...rest] = parameters as [Query, ...unknown[]];
  if (isSubmittable(query)) {
    execute(query, rest.findLast(isCallback)).catch((error) => query.handleError(error));
    return query;
  }

  const given = rest.findLast(isCallback) ?? (typeof query === "string" ? undefined : query.callback);
  if (!isCallback(given)) return execute(query, rest[0]);
  const callback = AsyncResource.bind(given);
  const config = typeof query === "string" ? query : { ...query, text: query.text, callback: undefined };
  execute(config, isCallback(rest[0]) ? undefined : rest[0]).then(
    (result) => process.nextTick(callback, null, result),
    (error) => process.nextTick(callback, error),
  );
  return undefined;
}

/** Makes a call, and shows its error to `onError` before the caller gets it. A promise also waits for `onError`. */
export function watchingErrors(
  parameters: unknown[],
  send: Send,
  onError: (error: unknown) => unknown,
): unknown {
  const query = parameters[0] as Query;
  if (isSubmittable(query)) {
    // The driver reports an error to the query object, and not to its caller.
    const handleError: Send = query.handleError.bind(query);
    query.handleError = (error, ...rest: unknown[]) => {
      onError(error);
      handleError(error, ...rest);
    };
    return send(...parameters);
  }
  return withConventions(parameters, async (...call) => {
    try {
      return await send(...call);
    } catch (error) {
      await onError(error);
      throw error;
    }
  });
}

function isCallback(value: unknown): value is Callback {
  return typeof value === "function";
}
