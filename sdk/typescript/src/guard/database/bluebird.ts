/**
 * By default, Bluebird runs all due callbacks in the asynchronous context of the first. An agent's statement would then
 * lose its tag, and a person's could get one.
 */
import { AsyncResource } from "node:async_hooks";
import { loadedModules } from "../common/modules.js";

type Method = (this: unknown, ...parameters: unknown[]) => unknown;
type Methods = Record<string, Method | undefined>;

interface Bluebird {
  prototype: Methods;
  version?: string;
  config?(options: { asyncHooks: boolean }): unknown;
}

/** These call their function from the scheduler, and not through `_then`. */
const COLLECTION_METHODS = ["map", "mapSeries", "filter", "reduce", "each"];
const configured = new WeakSet<object>();

/** Makes each loaded copy keep the context of a callback. */
export function configureBluebird(): void {
  const files = ["release", "main"].map((directory) => `js/${directory}/bluebird.js`);
  for (const library of files.flatMap((file) => loadedModules<Bluebird | undefined>(file))) {
    if (!library?.prototype || configured.has(library)) continue;
    configured.add(library);

    if (/^3\.([7-9]|\d\d)/.test(library.version ?? "")) library.config?.({ asyncHooks: true });
    else {
      // These versions no longer change. They bind the same functions to a domain.
      bindArguments(library.prototype, "_then", (_, index) => index < 2);
      bindArguments(library as unknown as Methods, "join", (count, index) => index === count - 1);
      for (const name of COLLECTION_METHODS) {
        bindArguments(library as unknown as Methods, name, (_, index) => index === 1);
        bindArguments(library.prototype, name, (_, index) => index === 0);
      }
    }
    bindCoroutines(library.prototype);
  }
}

/** Binds the callbacks of a method. `isCallback` gets the number of arguments and an index. */
function bindArguments(
  owner: Methods,
  name: string,
  isCallback: (count: number, index: number) => boolean,
): void {
  const method = owner[name];
  if (!method) return;

  owner[name] = function (...parameters) {
    const bind = (each: unknown, index: number) =>
      typeof each === "function" && isCallback(parameters.length, index)
        ? AsyncResource.bind(each as Method)
        : each;
    return method.apply(this, parameters.map(bind));
  };
}

/** In version 3, a coroutine waits as a proxy, for which even `asyncHooks` keeps no context. */
function bindCoroutines(prototype: Methods): void {
  const { _proxy: proxy } = prototype;
  if (!proxy) return;

  prototype._proxy = function (waiter, ...rest) {
    const methods = waiter as Methods;
    if ("_generator" in methods && !Object.hasOwn(methods, "_promiseFulfilled"))
      for (const name of ["_promiseFulfilled", "_promiseRejected"])
        methods[name] = AsyncResource.bind(methods[name]!);
    return proxy.call(this, waiter, ...rest);
  };
}
