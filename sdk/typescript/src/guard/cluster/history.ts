/** The owner's steps after a database was restored, or a cluster was recreated. */
import { logWarning } from "../../common/log.js";
import { isResourceId } from "../../common/names.js";
import { ask, call } from "../database/calls.js";
import { callAlone } from "../database/transactions.js";
import type { Engine } from "../write/engine.js";
import type { Realm } from "./fences.js";
import type { GrantClaims } from "./verifier.js";

/** The report of {@link Guard.reseed}. */
export interface Reseeded {
  /** The fence below which grants are now rejected. */
  fence: number;
  /** The highest fence that had been presented to the restored database, if any. */
  previousFence: number | null;
  /** The protected scopes. They are `**` if the given ones covered no resource. */
  scopes: string[];
  /** The number of resources that have recorded writes. */
  resources: number;
  /** The number of those resources that are outside the scopes. */
  uncovered: number;
  /** The version above which {@link Write.nextVersion} continues. */
  versionFloor: number;
}

interface ReseedRow extends Omit<Reseeded, "previousFence" | "versionFloor"> {
  previous_fence: number | null;
  version_floor: number;
}

interface UndecidedCluster {
  cluster: string;
  records: number;
  unresolved: number;
}

export async function reseed(engine: Engine, grant: GrantClaims, scopes: string[]): Promise<Reseeded> {
  const isValid = (scope: string) => scope === "**" || isResourceId(scope.replace(/\/\*\*$/, ""));
  if (scopes.length === 0 || !scopes.every(isValid)) {
    throw new RangeError(
      "`scopes` must list valid scopes, such as `release/**`; omit it to cover everything",
    );
  }
  const { previous_fence, version_floor, ...row } = await callAlone<ReseedRow>(
    engine.pool,
    call("ringfence.reseed", { claims: JSON.stringify(grant), scopes }),
  );
  const given = `the scopes to reseed (${scopes.join(", ")})`;
  if (row.uncovered > 0) {
    engine.report(`${given} leave ${row.uncovered} resources unprotected; reseed again without scopes`);
  } else if (row.scopes.includes("**") && !scopes.includes("**")) {
    engine.report(`${given} cover no written resource, so everything was reseeded`);
  }
  if (row.resources === 0) {
    logWarning(
      "ringfence: the database has no record of a guarded write; if the backup left out the schema ringfence, " +
        "retried writes will run twice",
    );
  }
  logWarning(
    `ringfence: reseeded ${row.resources - row.uncovered} of ${row.resources} resources at fence ${row.fence}; ` +
      `versions continue above ${version_floor}`,
  );
  return { ...row, previousFence: previous_fence, versionFloor: version_floor };
}

export async function decideCluster(
  engine: Engine,
  { cluster, tenant }: Realm,
  other: string,
  decision: "adopt" | "discard",
): Promise<void> {
  await engine.pool.query("SELECT ringfence.decide_cluster($1, $2, $3, $4)", [
    cluster,
    tenant,
    other,
    decision,
  ]);
}

export async function reportOtherClusters(engine: Engine, { cluster, tenant }: Realm): Promise<void> {
  const description = call("ringfence.describe_database", { of_cluster: cluster, of_tenant: tenant });
  const { undecided } = await ask<{ undecided: UndecidedCluster[] }>(engine.pool, description);
  for (const { cluster: other, records, unresolved } of undecided) {
    // A shared database is not a failure, and `onError` may end the process.
    logWarning(
      `ringfence: the database has ${records} records (${unresolved} unresolved) of another cluster, and retries of their ` +
        `keys are rejected; call \`guard.adopt("${other}")\` if this cluster replaces it, or ` +
        `\`guard.discard("${other}")\` to ignore them. In SQL, with 'adopt' or 'discard': ` +
        `SELECT ringfence.decide_cluster('${cluster}', '${tenant}', '${other}', 'adopt');`,
    );
  }
}
