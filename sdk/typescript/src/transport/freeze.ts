/** The two forms of a freeze: the cluster's rejection of a claim or a start, and a grant that permits no write. */
import { Forbidden, warn } from "../common/errors.js";
import { sleep } from "../common/time.js";
import type { Api } from "./api.js";

export const FREEZE_POLL_MS = 1000;

export function isFreeze(error: unknown): error is Forbidden {
  return error instanceof Forbidden && error.problem?.field === "freeze";
}

interface FreezeClaims {
  frozen?: string;
  last_freeze?: number;
}

function claimsOf(grant: string | null | undefined): FreezeClaims | undefined {
  try {
    return JSON.parse(Buffer.from(grant?.split(".")[1] ?? "", "base64url").toString()) as FreezeClaims;
  } catch {
    return undefined;
  }
}

/** Returns the reason for the freeze during which a grant was signed. */
export function freezeOf(grant: string | null | undefined): string | undefined {
  return claimsOf(grant)?.frozen;
}

export function hasFreezeBetween(earlierGrant: string | null, laterGrant: string): boolean {
  return claimsOf(earlierGrant)?.last_freeze !== claimsOf(laterGrant)?.last_freeze;
}

/** Waits for the end of the freeze that `error` names. It polls with a read, because the audit journal records each rejection. */
export async function waitUntilLifted(api: Api, error: Forbidden, signal?: AbortSignal): Promise<void> {
  warn("waiting for the end of a freeze", error);
  const scope = error.problem?.resource ?? null;
  for (;;) {
    const { freezes } = await api.request<{ freezes: { scope: string | null }[] }>("GET", "/v1/freeze", {
      signal,
    });
    if (!freezes.some((freeze) => freeze.scope === scope)) return;
    await sleep(FREEZE_POLL_MS, signal);
  }
}
