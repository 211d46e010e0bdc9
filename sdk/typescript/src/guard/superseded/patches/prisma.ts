/**
 * Prisma collects the queries of one tick, and sends them all in the asynchronous context of the first. If that
 * context selects the connection, one request's statements run in another's transaction. Each guarded handler
 * therefore gets its own batch loader, which schedules its own tick. `guard.db` needs none of this.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { debugGuard, warnAboutSetup } from "../../common/diagnostics.js";
import { loadedModules } from "../../common/modules.js";

interface Loader {
  constructor: new (options: object) => Loader;
  options: object;
  request: (this: Loader, query: unknown) => Promise<unknown>;
}

interface Runtime {
  getPrismaClient(config: object): new (options: object) => { _requestHandler: { dataloader: Loader } };
}

/** The graph consists of three counts, which are all zero. */
const EMPTY_SCHEMA = {
  activeProvider: "postgresql",
  previewFeatures: [],
  runtimeDataModel: { models: {}, enums: {}, types: {} },
  parameterizationSchema: { strings: [], graph: "AAAA" },
};

/** The running handler's loader for each of the application's. */
const loaders = new AsyncLocalStorage<Map<Loader, Loader>>();
const runtimes = new Set<Runtime>();

export function withOwnBatches<T>(work: () => T): T {
  return runtimes.size > 0 ? loaders.run(new Map(), work) : work();
}

/** On Node.js, `import` also resolves to the CommonJS file. */
function loadedRuntimes(): Runtime[] {
  // A client that is generated into an `output` directory has its own copy.
  const copies = loadedModules<Runtime | undefined>("runtime/client.js").filter(
    (module): module is Runtime => typeof module?.getPrismaClient === "function",
  );
  return [...loadedModules<Runtime>("@prisma/client/runtime/client.js"), ...copies];
}

export function patchPrisma(): void {
  for (const runtime of loadedRuntimes()) {
    if (runtimes.has(runtime)) continue;
    runtimes.add(runtime);
    try {
      separateBatches(loaderPrototype(runtime));
      debugGuard("patched Prisma's batch loader");
    } catch (error) {
      warnAboutSetup(
        `the guard cannot separate the batches of this version of Prisma (${String(error)}), so concurrent ` +
          "writes can be lost; use `guard.db` in the handlers, and set `redirect: false`",
      );
    }
  }
}

/** The class is not exported, so it is taken from a client that has no models and never connects. */
function loaderPrototype(runtime: Runtime): Loader {
  const Client = runtime.getPrismaClient(EMPTY_SCHEMA);
  const loader = new Client({ adapter: { provider: "postgres" } })._requestHandler.dataloader;
  const missing = ["request", "options", "batches", "tickActive"].find((name) => !(name in loader));
  if (missing) throw new TypeError(`its loader has no \`${missing}\``);
  return Object.getPrototypeOf(loader) as Loader;
}

function separateBatches(prototype: Loader): void {
  const { request } = prototype;
  prototype.request = function (query) {
    const own = loaders.getStore();
    if (!own) return request.call(this, query);
    if (!own.has(this)) {
      debugGuard("a guarded handler gets its own Prisma batches");
      own.set(this, new this.constructor(this.options));
    }
    return request.call(own.get(this)!, query);
  };
}
