/** Checks the signature, type, cluster and tenant of tokens. The SQL functions check everything else. */
import type { KeyObject } from "node:crypto";
import { Rejection } from "../common/rejection.js";
import { type Token, TokenError, checkSignature, claimsOf, parseToken } from "./jws.js";
import type { Keys } from "./keys.js";

/** The verified claims of a grant. */
export interface GrantClaims {
  /** The cluster ID. */
  iss: string;
  /** @internal */
  inc?: string;
  /** @internal */
  policy?: number;
  /** @internal */
  last_freeze?: number;
  /** @internal */
  frozen?: string;
  /** The tenant of the run. */
  tenant: string;
  /** The run ID. */
  sub: string;
  /** The principal that owns the run. */
  principal: string;
  /** The lease ID. */
  lease: string;
  /** The fencing token. */
  fence: number;
}

export interface ApprovalClaims {
  operation: string;
  approval?: string;
  fingerprint?: string;
}

const GRANT = {
  name: "grant",
  code: "unauthenticated",
  strings: ["inc", "sub", "principal", "lease"],
  integers: ["fence", "exp"],
  arrays: ["scopes"],
} as const;
const APPROVAL = {
  name: "approval",
  code: "approval_mismatch",
  strings: ["operation"],
  integers: ["exp"],
  arrays: [],
} as const;
type TokenKind = typeof GRANT | typeof APPROVAL;

const MAX_VERIFIED_BYTES = 2 * 1024 * 1024;

export class Verifier {
  /** Recent tokens, and the key that verified each. A refresh replaces all key objects. */
  readonly #verified = new Map<string, { kind: TokenKind; keyId: string; key: KeyObject; json: string }>();
  #verifiedBytes = 0;

  constructor(
    readonly keys: Keys,
    readonly tenant: string,
  ) {}

  grant(text: string): Promise<GrantClaims> {
    return this.#verify(GRANT, text);
  }

  approval(text: string): Promise<ApprovalClaims> {
    return this.#verify(APPROVAL, text);
  }

  async #verify<Claims>(kind: TokenKind, text: string): Promise<Claims> {
    const known = this.#verified.get(text);
    // Each request gets its own copy, because a handler can modify `write.grant`.
    if (known?.kind === kind && (await this.keys.find(known.keyId)) === known.key)
      return JSON.parse(known.json) as Claims;
    try {
      const token = parseToken(`ringfence-${kind.name}+jwt`, text);
      const key = await this.keys.find(token.keyId);
      if (!key) throw new TokenError("signed with an unknown key");
      checkSignature(token, key);
      const claims = claimsOf(token);
      if (claims.iss !== this.keys.cluster) throw new TokenError("issued by another cluster");
      if (claims.tenant !== this.tenant) throw new TokenError("issued for another tenant");
      if (!isComplete(kind, claims)) throw new TokenError("the claims do not match the token type");
      this.#retain(kind, text, token, key);
      return claims as Claims;
    } catch (error) {
      if (!(error instanceof TokenError)) throw error;
      const advice = "send an unmodified one from this service's cluster and tenant";
      throw new Rejection(kind.code, `invalid ${kind.name}: ${error.message}; ${advice}`);
    }
  }

  #retain(kind: TokenKind, text: string, { keyId, payload }: Token, key: KeyObject): void {
    if (this.#verifiedBytes >= MAX_VERIFIED_BYTES) {
      this.#verified.clear();
      this.#verifiedBytes = 0;
    }
    this.#verified.set(text, { kind, keyId, key, json: payload.toString() });
    this.#verifiedBytes += text.length;
  }
}

/** A missing claim would be `NULL` in SQL, and skip its check. */
function isComplete(kind: TokenKind, claims: Record<string, unknown>): boolean {
  return (
    kind.strings.every((name) => typeof claims[name] === "string") &&
    kind.integers.every((name) => Number.isSafeInteger(claims[name]) && Number(claims[name]) > 0) &&
    kind.arrays.every((name) => Array.isArray(claims[name]))
  );
}
