/** Derives the arguments of `ringfence.protect_schema` from the declarations of TypeORM's entities. */
import type { Pool } from "pg";
import { ask, call } from "./calls.js";
import { migrate } from "./migrate.js";
import { isDataSource } from "./typeorm.js";

/** The options of {@link protectEntities}. Name a column as `table.column`, as the database spells them. */
export interface EntityOptions {
  /** The application's name, so that one scope such as `shop/**` covers its resources. */
  prefix: string;
  /** The schema whose tables are protected. Default: that of the data source. */
  schema?: string;
  /** The tables that agents' handlers may change unchecked, such as those of sessions and queued tasks. */
  exclude?: string[];
  /** The foreign keys of children that belong to their parent's resource. */
  parts?: string[];
  /** The columns whose changes do not count, besides each `@UpdateDateColumn` and `@VersionColumn`. */
  ignore?: string[];
  /** The columns that change independently. */
  independent?: string[];
  /** The columns whose values a summary has. The agent and its whole tenant can read a summary. */
  show?: string[];
  /** The columns that get a new value in each run of a handler. An approval does not bind their values. */
  generated?: string[];
  /** The timestamps and booleans that flag a row as deleted, besides each `@DeleteDateColumn`. */
  softDelete?: string[];
}

interface Column {
  databaseName: string;
  referencedColumn?: { entityMetadata: Entity };
}

interface Entity {
  tableName: string;
  tableType: string;
  schema?: string;
  ownerColumns: Column[];
  descendantColumns: Column[];
  updateDateColumn?: Column;
  versionColumn?: Column;
  deleteDateColumn?: Column;
}

interface DataSource {
  options: { migrationsTableName?: string; cache?: boolean | { tableName?: string } };
  metadataTableName: string;
  entityMetadatas: Entity[];
  driver: { master?: Pool; schema: string };
}

/**
 * Installs the guard's schema, and protects each table of a TypeORM data source as `PREFIX/TABLE/KEY`. A join table
 * belongs to the entity that has the `@JoinTable`. Call this after your own migrations. It locks only the tables that
 * are new or have changed.
 */
export async function protectEntities(
  dataSource: { entityMetadatas: object[] },
  options: EntityOptions,
): Promise<void> {
  const source = dataSource as DataSource;
  const pool = isDataSource(source) && source.driver.master;
  if (!pool)
    throw new TypeError("`protectEntities` needs a TypeORM data source; await its `initialize` first");

  const { prefix, schema = source.driver.schema, independent, show, generated } = options;
  const entities = source.entityMetadatas.filter(
    (entity) => entity.tableType !== "view" && (entity.schema ?? source.driver.schema) === schema,
  );
  const exclude = [...excludedTables(entities, options), ...(await ownTables(source, pool, schema))];
  const kept = entities.filter(({ tableName }) => !exclude.includes(tableName));

  await migrate(pool);
  const lists = { exclude, independent, show, generated, ...declaredColumns(kept, options) };
  const select = (expression: string) => `SELECT count(*)::text FROM ${expression}`;
  await ask(pool, call("ringfence.protect_schema", { prefix, schema, ...lists }, select));
}

/** Returns the column through which a join table, or the closure table of a tree, belongs to an entity. */
function ownerKey(entity: Entity): Column | undefined {
  if (entity.tableType === "junction") return entity.ownerColumns[0];
  return entity.tableType === "closure-junction" ? entity.descendantColumns[0] : undefined;
}

function isListed(entity: Entity, columns: string[] = []): boolean {
  return columns.some((column) => column.startsWith(`${entity.tableName}.`));
}

/** A join table follows its owner, unless `parts` gives it to the other side. */
function excludedTables(entities: Entity[], { exclude = [], parts }: EntityOptions): string[] {
  const followers = entities.filter((entity) => {
    const owner = ownerKey(entity)?.referencedColumn?.entityMetadata;
    return owner && exclude.includes(owner.tableName) && !isListed(entity, parts);
  });
  return [...exclude, ...followers.map(({ tableName }) => tableName)];
}

/** Returns those of TypeORM's own tables that exist. */
async function ownTables(source: DataSource, pool: Pool, schema: string): Promise<string[]> {
  const { migrationsTableName = "migrations", cache } = source.options;
  const cacheTable = (typeof cache === "object" && cache.tableName) || "query-result-cache";
  const names = [source.metadataTableName, migrationsTableName, cacheTable].filter(
    (name) => !source.entityMetadatas.some(({ tableName }) => tableName === name),
  );
  const { rows } = await pool.query<{ tablename: string }>(
    "SELECT tablename FROM pg_tables WHERE schemaname = $1 AND tablename = ANY ($2)",
    [schema, names],
  );
  return rows.map(({ tablename }) => tablename);
}

function declaredColumns(entities: Entity[], options: EntityOptions): Record<string, string[]> {
  const { parts = [], ignore = [], independent = [], show = [], softDelete = [] } = options;
  const named = (select: (entity: Entity) => (Column | undefined)[]) =>
    entities.flatMap((entity) =>
      select(entity).flatMap((column) => (column ? `${entity.tableName}.${column.databaseName}` : [])),
    );

  // Every update sets these, so they would turn each independent change into an ordinary one.
  const stamps = named((entity) => [entity.updateDateColumn, entity.versionColumn]);
  return {
    parts: [...parts, ...named((entity) => (isListed(entity, parts) ? [] : [ownerKey(entity)]))],
    ignore: [...ignore, ...stamps.filter((name) => !independent.includes(name) && !show.includes(name))],
    soft_delete: [...softDelete, ...named((entity) => [entity.deleteDateColumn])],
  };
}
