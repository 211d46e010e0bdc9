/** Grants for the tests of a guarded service, without a cluster. */
import { generateKeyPairSync } from "node:crypto";
import { isResourceId } from "../common/names.js";
import { signToken } from "./cluster/jws.js";
import { type KeySet, Keys } from "./cluster/keys.js";
import { Verifier } from "./cluster/verifier.js";
import type { Guard } from "./guard.js";

const CLUSTER = "cls_test";
const LIFETIME_S = 3600;

let lastFence = 0;

/** The issuer of {@link localGrants}. */
export interface LocalGrants {
  /** Returns an exclusive grant for the `Ringfence-Grant` header. Each has a higher fence than the one before. */
  issue(scopes: string | string[], options?: { actions?: string[] }): string;
  /** Lets the guard trust its cluster again. */
  close(): void;
}

/**
 * Makes one guard trust only a new key, and returns the issuer that has it. The key exists only in memory, so no
 * other guard accepts its grants. A guard starts without a cluster if it has the option `agent` or `jwks`.
 */
export function localGrants(guard: Guard): LocalGrants {
  const { link, tenant, engine } = guard;
  if (link.local) throw new TypeError("the guard already has local grants; close them first");

  const { privateKey, publicKey } = generateKeyPairSync("ed25519");
  const jwks = { cluster: CLUSTER, keys: [publicKey.export({ format: "jwk" })] } as KeySet;
  const keys = new Keys(
    jwks,
    () => Promise.resolve(jwks),
    () => undefined,
  );
  const verifier = (link.local = new Verifier(keys, tenant));

  return {
    issue(scopes, { actions } = {}) {
      const exp = Math.ceil((engine.settings.clock ?? Date.now)() / 1000) + LIFETIME_S;
      const entries = [scopes].flat().map((scope) => ({ ...exclusive(scope), a: actions }));
      const claims = { ...nextLease(), tenant, scopes: entries, exp };
      return signToken("ringfence-grant+jwt", claims, privateKey);
    },
    close() {
      if (link.local === verifier) link.local = undefined;
    },
  };
}

/** Fences follow the clock, because the database may have the high-water marks of an earlier test run. */
function nextLease(): object {
  const fence = (lastFence = Math.max(lastFence + 1, Date.now() * 1000));
  const holder = { sub: "run_test", principal: "orchestrator:test" };
  return { iss: CLUSTER, inc: "inc_test", ...holder, lease: `lse_${fence}`, fence };
}

function exclusive(scope: string): object {
  if (scope === "**" || isResourceId(scope.replace(/\/\*\*$/, ""))) return { s: scope, m: "x" };
  throw new RangeError(`\`${scope}\` is not a scope; use one such as \`note/1\` or \`note/**\``);
}
