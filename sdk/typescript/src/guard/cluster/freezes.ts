/** Finds the freeze that stops a grant. */
import type { PolicyChange } from "../../common/types.js";
import type { GrantClaims } from "./verifier.js";

interface Entry {
  s: string;
  m: string;
  /** The names below `s`, in a compact grant. The empty name is `s` itself. */
  n?: string[];
}

/** A grant from after a freeze began says itself whether that stops it, even if the stream is behind. */
export function freezeReason(grant: GrantClaims, freezes: PolicyChange["freezes"] = []): string | undefined {
  const stops = (frozen: string | null) =>
    frozen === null || written(grant).some((scope) => contains(frozen, scope) || contains(scope, frozen));
  return (
    grant.frozen ??
    freezes.find(({ number, scope }) => number > (grant.last_freeze ?? 0) && stops(scope))?.reason
  );
}

function written(grant: GrantClaims): string[] {
  const { scopes = [], groups = [] } = grant as Partial<Record<"scopes" | "groups", Entry[]>>;
  return [...scopes, ...groups]
    .filter(({ m }) => m !== "s")
    .flatMap(({ s, n = [""] }) => n.map((name) => (name ? `${s}/${name}` : s)));
}

function contains(outer: string, inner: string): boolean {
  return outer === inner || (outer.endsWith("/**") && `${inner}/`.startsWith(outer.slice(0, -2)));
}
