/** Storage of the fences stream, so that revoked leases and withdrawn approvals fail before they expire. */
import type { ClientBase, Pool } from "pg";
import { inTransaction } from "./database.js";

export interface Realm {
  cluster: string;
  tenant: string;
}

/** Stores one message of the stream. Duplicates are harmless. */
export async function applyEvents(pool: Pool, realm: Realm, events: object[]): Promise<void> {
  const withdrawals = events.filter((event) => "withdrawn" in event);
  const fences = events.filter((event) => "lease" in event);
  // Withdrawals commit first, because raising marks can wait for writers.
  if (withdrawals.length > 0) {
    const values = [realm.cluster, JSON.stringify(withdrawals)];
    await inTransaction(pool, (db) =>
      db.query("SELECT ringfence.withdraw($1, $2, ringfence.now_of('{}'))", values),
    );
  }
  if (fences.length > 0) await inTransaction(pool, (db) => learn(db, realm, fences));
}

export async function learn(db: ClientBase, realm: Realm, fences: object[]): Promise<void> {
  const values = [realm.cluster, realm.tenant, JSON.stringify(fences)];
  await db.query("SELECT ringfence.learn($1, $2, $3, ringfence.now_of('{}'))", values);
}
