/**
 * TypeORM on the guard's connection. Its driver takes connections from the pool in `master`, so a handler gets a view of
 * the data source whose driver has another one. Only a statement that is made through that view reaches the pool.
 */
import type { Pool } from "pg";
import type { Binding } from "./request-databases.js";

interface DataSource {
  options: { type: string };
  driver: object;
  manager: object;
  createEntityManager(): object;
  createQueryRunner(mode?: string): QueryRunner;
}

interface QueryRunner {
  manager: object;
  isTransactionActive: boolean;
  broadcaster: { broadcast(event: string, ...values: unknown[]): Promise<unknown> };
}

export function isDataSource(db: object): boolean {
  if (!("createQueryRunner" in db && "driver" in db)) return false;
  const { type } = (db as DataSource).options;
  if (type === "postgres") return true;
  throw new TypeError(`the guard got a TypeORM data source of the type ${type}; use the type postgres`);
}

/** Returns a view whose manager, repositories, transactions and query runners use `pool`. */
export function dataSourceOn(usual: object, pool: Pool, binding: Binding): object {
  const source = usual as DataSource;
  const view = Object.create(source) as DataSource;
  // Version 0.3 calls the data source `connection`. A replica would not show the write's own changes.
  view.driver = derive(source.driver, {
    dataSource: view,
    connection: view,
    master: pool,
    slaves: [],
    connectedQueryRunners: [],
  });
  view.manager = view.createEntityManager();
  view.createQueryRunner = (mode) => adopt(source.createQueryRunner.call(view, mode), source, binding);
  return view;
}

/** Unlike an assignment, this also replaces a member that has only a getter. */
function derive(original: object, members: object): object {
  return Object.create(original, Object.getOwnPropertyDescriptors(members)) as object;
}

/** A subscriber may send mail after a commit, so it must not learn of one that is only a savepoint. */
function adopt(runner: QueryRunner, source: DataSource, binding: Binding): QueryRunner {
  const broadcast = runner.broadcaster.broadcast.bind(runner.broadcaster);
  const afterWrite = (event: string) => {
    // The runner's connection has ended with the write.
    if (binding.state !== "open") runner.manager = source.manager;
    return broadcast(event);
  };

  runner.broadcaster.broadcast = async (event, ...values) => {
    const isCommit = event === "AfterTransactionCommit" && !runner.isTransactionActive;
    if (!isCommit || binding.state !== "open") return broadcast(event, ...values);
    return binding.afterCommit(
      () => afterWrite(event),
      () => afterWrite("AfterTransactionRollback"),
    );
  };
  return runner;
}
