/**
 * Sequelize sends no UPDATE for an instance whose values are unchanged. If two runs read a stock of 10 and each saved 9,
 * the second would pass unchecked. An update that changes nothing is enough for the triggers to check its read position.
 */
import { debugGuard } from "../common/diagnostics.js";

/** A connection of the guard. */
interface Checker {
  checksRows(table: string): Promise<boolean>;
}

interface Options {
  fields?: string[];
  transaction?: { connection?: object; finished?: string } | null;
}

interface Instance {
  constructor: Model;
  isNewRecord: boolean;
  changed(): string[] | false;
  where(): object;
  save: (this: Instance, ...parameters: [Options?]) => Promise<unknown>;
}

interface Model {
  prototype: Instance;
  primaryKeyAttributes: string[];
  tableAttributes: Record<string, { field: string; primaryKey?: boolean }>;
  getTableName(): unknown;
  sequelize: {
    Sequelize: Library;
    getQueryInterface(): {
      queryGenerator: { quoteTable(table: unknown): string };
      bulkUpdate(table: unknown, values: object, where: object, options: object): Promise<unknown>;
    };
  };
}

export interface Library {
  Model: Model;
  col(name: string): object;
  _cls?: { get(name: "transaction"): Options["transaction"] };
}

const patched = new WeakSet<Model>();

/** Patches `save`, which an instance's `update` also calls. That changes nothing on another connection. */
export function checkEqualSaves(library: Library, isGuards: (connection: unknown) => boolean): void {
  if (patched.has(library.Model)) return;
  patched.add(library.Model);
  debugGuard("patched Sequelize's `save`");

  const { save } = library.Model.prototype;
  library.Model.prototype.save = function (...parameters) {
    const { fields, transaction = library._cls?.get("transaction") } = parameters[0] ?? {};
    const isDue = isGuards(transaction?.connection) && !transaction?.finished && isUnchanged(this, fields);
    const saved = save.apply(this, parameters);
    return isDue ? saved.then((result) => updateToItself(this, transaction).then(() => result)) : saved;
  };
}

function isUnchanged(instance: Instance, fields: string[] | undefined): boolean {
  const isSaved = (name: string) =>
    name in instance.constructor.tableAttributes && (fields?.includes(name) ?? true);
  return !instance.isNewRecord && !(instance.changed() || []).some(isSaved);
}

async function updateToItself(instance: Instance, transaction: Options["transaction"]): Promise<void> {
  const model = instance.constructor;
  // The database may generate the key, and then allows no update of it.
  const column = Object.values(model.tableAttributes).find(({ primaryKey }) => !primaryKey)?.field;
  if (!column || model.primaryKeyAttributes.length === 0) return;

  const { sequelize } = model;
  const [queries, table] = [sequelize.getQueryInterface(), model.getTableName()];
  const name = queries.queryGenerator.quoteTable(table);
  // An update of an unprotected table would check nothing, and the guard would reject it.
  if (!(await (transaction!.connection as Checker).checksRows(name))) return;

  debugGuard("updating a row of %s to its own values", name);
  const values = { [column]: sequelize.Sequelize.col(column) };
  await queries.bulkUpdate(table, values, instance.where(), { transaction });
}
