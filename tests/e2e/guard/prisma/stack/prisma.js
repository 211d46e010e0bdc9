// Prisma 8's client for the tables of schema.prisma. A contract in code needs no generator.
import {
  autoincrement,
  defineContract,
  postgres15,
  postgresDriver,
} from "@prisma/orm-postgres/contract-builder";
import postgres from "@prisma/orm-postgres/runtime";

export { default as pg } from "pg";

const contract = defineContract(
  { requiredCapabilities: [...postgres15, ...postgresDriver] },
  ({ field, model, type }) => ({
    models: {
      Note: model("Note", {
        fields: {
          id: field.column(type.String()).id(),
          version: field.column(type.Int()),
          text: field.column(type.String()),
        },
      }).sql({ table: "notes" }),
      Edit: model("Edit", {
        fields: {
          id: field.column(type.Int()).default(autoincrement()).id(),
          note: field.column(type.String()),
        },
      }).sql({ table: "edits" }),
    },
  }),
);

/** Creates a client as the guide does. */
export const open = (pool, options = { verifyContractSignature: false }) =>
  postgres({ contract, pg: pool, ...options });

/** Runs a statement, in which `$1` stands for `value`. */
export function execute(db, text, ...value) {
  const parts = text.split("$1");
  const plan = db.raw.sql(Object.assign(parts, { raw: parts }), ...value);
  return db.execute(plan.affectedCount().build());
}
