/** The database that a handler takes from its request. The handle itself selects the connection, in any context. */
import type { ClientBase, Pool, PoolClient } from "pg";
import { logError } from "../../common/log.js";
import { debugGuard } from "../common/diagnostics.js";
import { unnamed, withoutLeftovers } from "./leftovers.js";
import { withTag } from "./tags.js";
import { overlay, poolView } from "./pool.js";
import { separateBatches } from "./prisma.js";
import { type Send, withConventions } from "./queries.js";
import { type Prepare, readOnlyClient, readOnlyPool } from "./read-only.js";
import { isSequelize, sequelizeOn } from "./sequelize.js";
import { dataSourceOn, isDataSource } from "./typeorm.js";

const ROLLED_BACK = "the guarded write was not committed, so the tasks of its handler can only read";
const NEEDS_OPEN =
  "`guard.db` got neither a pool or client of `pg` nor Sequelize or a TypeORM data source; for another ORM, also " +
  "pass a function that creates its client on a given pool";
const NEEDS_PREPARE =
  "`guard.db` got a single connection, whose settings, such as a tenant, an agent's transaction does not " +
  "have; set them in the guard's option `prepare`, or pass the pool";
const SETTINGS_ENDED =
  "the guarded write and its settings have ended; call `guard.db` again once the response has finished";

export type Open = (pool: Pool) => object;

/** The handles of one guarded handler. */
export class Binding {
  readonly handles = new Map<object, object>();
  state: "open" | "ended" | "committed" = "open";

  constructor(
    private readonly connect: () => PoolClient,
    private readonly committed: Promise<boolean>,
    private readonly prepare: Prepare,
    /** Returns whether the handler's last commit was real. */
    private readonly isDurable: () => boolean,
  ) {}

  /** Runs a hook of the handler's last commit now, or else if and when the guard commits. It writes as a person does. */
  afterCommit(hook: () => unknown, onRollback?: () => unknown): unknown {
    if (this.isDurable()) return withTag(undefined, hook);
    this.committed
      .then((isCommitted) => (isCommitted ? hook() : onRollback?.()))
      .catch((cause) => logError(new Error("ringfence: an after-commit hook failed", { cause })));
    return undefined;
  }

  client(usual: ClientBase): PoolClient {
    const client = this.connect();
    const reader = readOnlyClient(usual, ROLLED_BACK);
    return overlay(client, {
      query: this.#query(
        () => client,
        () => this.#afterEnd(usual, reader),
      ),
      // The application has taken `usual` from its pool, and may return it through this handle.
      release: (error?: Error) => {
        client.release();
        (usual as PoolClient).release(error);
      },
    });
  }

  /** `usual` serves the statements that follow the handler. */
  pool(model: Pool, usual: Pool): Pool {
    return this.#view(model, () => this.#afterEnd(usual, readOnlyPool(usual, ROLLED_BACK)));
  }

  /** Returns a pool whose statements after the handler can only read, with the settings of `prepare`. */
  confinedPool(pool: Pool, refusal: string): Pool {
    return this.#view(pool, async () =>
      readOnlyPool(pool, (await this.committed) ? refusal : ROLLED_BACK, this.prepare),
    );
  }

  #view(model: Pool, later: () => Promise<Pool>): Pool {
    const connect = async () =>
      this.state === "open" ? this.connect() : withoutLeftovers(await (await later()).connect());
    const view: Pool = poolView(model, {
      query: this.#query(this.connect, later),
      connect: (callback?: Send) => {
        if (!callback) return connect();
        connect().then((client) => callback(undefined, client, () => client.release()), callback);
      },
      // An ORM's client lasts for one request, so it must neither stay on the real pool nor close it.
      on: () => view,
      end: () => Promise.resolve(),
    });
    return view;
  }

  end(): void {
    this.state = "ended";
    void this.committed.then((isCommitted) => {
      if (isCommitted) this.state = "committed";
    });
    // Prisma keeps its query compiler outside the JavaScript heap.
    for (const handle of this.handles.values() as Iterable<{ $disconnect?(): Promise<void> }>) {
      handle
        .$disconnect?.()
        .catch((error) => debugGuard("failed to free a request's Prisma client: %s", error));
    }
  }

  #query(client: () => PoolClient, later: () => Promise<Pool | ClientBase>): Send {
    return (...parameters) => {
      if (this.state === "open") return (client().query as Send)(...parameters);
      return withConventions(parameters, async (query, values) =>
        ((await later()).query as Send)(unnamed(this, query), values),
      );
    };
  }

  /** A task that outlives a committed handler is a writer like any other. */
  async #afterEnd<Db>(usual: Db, reader: Db): Promise<Db> {
    if (!(await this.committed)) return reader;
    debugGuard("a statement follows its request's commit, and is not checked");
    return usual;
  }
}

export class RequestDatabases {
  readonly #bindings = new WeakMap<object, Binding>();

  constructor(
    private readonly pool: Pool,
    private readonly prepare: ((db: ClientBase, request: unknown) => unknown) | undefined,
  ) {}

  /** Gives a request the guard's transaction, until the binding ends. */
  bind(
    request: unknown,
    connect: () => PoolClient,
    committed: Promise<boolean>,
    isDurable: () => boolean,
  ): Binding {
    const binding = new Binding(connect, committed, (db) => this.prepare?.(db, request), isDurable);
    if (request && typeof request === "object") this.#bindings.set(request, binding);
    return binding;
  }

  isBound(request: object): boolean {
    return this.#bindings.has(request);
  }

  of(request: object, usual: object, open: Open | undefined): object {
    // Mistakes also fail for people, so that they show before the first agent arrives.
    if (!request || typeof request !== "object" || !usual) {
      throw new TypeError("`guard.db` needs the handler's request, and the application's usual client");
    }
    separateBatches(usual);
    if (!open && isSequelize(usual)) open = (pool) => sequelizeOn(usual, pool, this.#bindings.get(request)!);
    if (!open && isDataSource(usual))
      open = (pool) => dataSourceOn(usual, pool, this.#bindings.get(request)!);
    if (!open && typeof (usual as Partial<Pool>).connect !== "function") throw new TypeError(NEEDS_OPEN);
    // Drizzle has its driver in `$client`.
    const isConnection = "escapeLiteral" in ((usual as { $client?: object }).$client ?? usual);
    if (isConnection && !this.prepare) throw new TypeError(NEEDS_PREPARE);

    const binding = this.#bindings.get(request);
    if (!binding || binding.state === "committed") return usual;

    let handle = binding.handles.get(usual);
    if (handle) return handle;
    debugGuard("a handler takes the guard's transaction from its request");
    if (open && this.prepare) handle = open(binding.confinedPool(this.pool, SETTINGS_ENDED));
    else if (open) handle = open(binding.pool(this.pool, this.pool));
    else if (isConnection) handle = binding.client(usual as ClientBase);
    else handle = binding.pool(this.pool, usual as Pool);

    if (handle === usual) {
      throw new TypeError(
        "the function given to `guard.db` returned the usual client; create one on its `pool`",
      );
    }
    binding.handles.set(usual, handle);
    return handle;
  }
}
