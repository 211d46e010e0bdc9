/** Holds a response back for a query, although Node sends its headers from synchronous methods. */
import type { ServerResponse } from "node:http";
import { pairsOf } from "./caching.js";

type Output = (...parameters: unknown[]) => unknown;

/**
 * Calls `prepare` at the response's first output, with its status and the value of one header. If that returns a
 * promise, all output waits for it. The wrappers stay, because middleware may have put its own around them.
 */
export function beforeOutput(
  res: ServerResponse,
  header: string,
  prepare: (status: number, value: unknown) => Promise<void> | undefined,
): void {
  const methods = res as unknown as Record<string, Output>;
  let waiting: (() => unknown)[] | undefined;
  let hasBegun = false;

  const begin = (status: number, given: unknown) => {
    hasBegun = true;
    const pair = pairsOf(given ?? {}).find(([name]) => name.toLowerCase() === header);
    const prepared = prepare(status, pair?.[1] ?? res.getHeader(header));
    if (!prepared) return;

    waiting = [];
    pretend(res, "headersSent");
    prepared.then(release).catch((error) => res.destroy(error as Error));
  };

  const release = () => {
    const outputs = waiting ?? [];
    waiting = undefined;
    for (const name of ["headersSent", "writableEnded"]) Reflect.deleteProperty(res, name);
    for (const output of outputs) output();
  };

  for (const [name, result] of Object.entries({ writeHead: res, flushHeaders: undefined, write: true, end: res })) {
    const original = methods[name]!.bind(res);
    methods[name] = (...parameters) => {
      if (!hasBegun && name === "writeHead") {
        begin(parameters[0] as number, parameters.find((each) => typeof each === "object"));
      } else if (!hasBegun) begin(res.statusCode, undefined);
      if (!waiting) return original(...parameters);

      waiting.push(() => original(...parameters));
      if (name === "end") pretend(res, "writableEnded");
      return result;
    };
  }
}

/** A framework would otherwise send a second response. */
function pretend(res: ServerResponse, flag: "headersSent" | "writableEnded"): void {
  Object.defineProperty(res, flag, { value: true, configurable: true });
}
