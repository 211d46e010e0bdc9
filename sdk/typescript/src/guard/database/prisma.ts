/**
 * Prisma collects the queries and transactions of one tick, and sends them all in the asynchronous context of the
 * first. A person's write would then get an agent's tag, or an agent's would lose it. So each tagged context gets its
 * own batch loader, which schedules its own tick.
 */
import { debugGuard } from "../common/diagnostics.js";
import { loadedModules } from "../common/modules.js";
import { type Tag, activeTag } from "./tags.js";

interface Loader {
  constructor: new (options: object) => Loader;
  options: object;
  request: (this: Loader, query: unknown) => Promise<unknown>;
}

interface Client {
  _requestHandler?: { dataloader?: Loader };
}

interface Runtime {
  getPrismaClient?(config: object): new (options: object) => Client;
}

/** The graph consists of three counts, which are all zero. */
const EMPTY_SCHEMA = {
  activeProvider: "postgresql",
  previewFeatures: [],
  runtimeDataModel: { models: {}, enums: {}, types: {} },
  parameterizationSchema: { strings: [], graph: "AAAA" },
};

/** Each context's loader for each of the application's. */
const loaders = new WeakMap<Tag, Map<Loader, Loader>>();
const patched = new WeakSet<object>();

/** Patches each loaded runtime. A client that is generated into an `output` directory has its own copy. */
export function patchPrisma(): void {
  for (const runtime of loadedModules<Runtime | undefined>("runtime/client.js")) {
    if (typeof runtime?.getPrismaClient !== "function" || patched.has(runtime)) continue;
    patched.add(runtime);
    try {
      // The loader's class is not exported, so it is taken from a client that has no models and never connects.
      separateBatches(new (runtime.getPrismaClient(EMPTY_SCHEMA))({ adapter: { provider: "postgres" } }));
    } catch (error) {
      debugGuard("this version of Prisma is patched only at the first call of `guard.db`: %s", error);
    }
  }
}

/** Patches the runtime of a client, if it is Prisma's. That also finds one in a bundle. */
export function separateBatches(client: object): void {
  const loader = (client as Client)._requestHandler?.dataloader;
  const prototype = loader && (Object.getPrototypeOf(loader) as Loader);
  if (!prototype || patched.has(prototype)) return;
  patched.add(prototype);
  debugGuard("patched Prisma's batch loader");

  const { request } = prototype;
  prototype.request = function (query) {
    const tag = activeTag();
    if (!tag) return request.call(this, query);

    if (!loaders.has(tag)) loaders.set(tag, new Map());
    const own = loaders.get(tag)!;
    if (!own.has(this)) own.set(this, new this.constructor(this.options));
    return request.call(own.get(this)!, query);
  };
}
