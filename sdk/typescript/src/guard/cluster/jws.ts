/** Compact JWS with Ed25519, as strict as the cluster: one header encoding, and canonical base64url. */
import { type KeyObject, createHash, createPublicKey, sign, verify } from "node:crypto";

const MAX_TOKEN_BYTES = 256 * 1024;
const FIELD_PRIME = 2n ** 255n - 19n;
const ORDER_8_Y = 0x05fc536d880238b13933c6d305acdfd5f098eff289f4c345b027b2c28f95e826n;
const SMALL_ORDER_Y = [0n, 1n, FIELD_PRIME - 1n, ORDER_8_Y, FIELD_PRIME - ORDER_8_Y];

/** A token that failed verification. The message never contains the token. */
export class TokenError extends Error {}

export interface Token {
  keyId: string;
  signed: Buffer;
  payload: Buffer;
  signature: Buffer;
}

/** Returns the RFC 7638 thumbprint. */
export function keyIdOf(key: KeyObject): string {
  const { crv, kty, x } = key.export({ format: "jwk" });
  return createHash("sha256").update(JSON.stringify({ crv, kty, x })).digest("base64url");
}

/** Returns `undefined` unless the JWK is a usable Ed25519 key. */
export function importKey({ kty, crv, x }: { kty: string; crv?: string; x?: string }): KeyObject | undefined {
  if (kty !== "OKP" || crv !== "Ed25519" || !isStrongPoint(Buffer.from(x ?? "", "base64url")))
    return undefined;
  return createPublicKey({ key: { kty, crv, x }, format: "jwk" });
}

export function signToken(type: string, claims: object, key: KeyObject): string {
  const parts = [protectedHeader(keyIdOf(key), type), JSON.stringify(claims)];
  const signed = parts.map((part) => Buffer.from(part).toString("base64url")).join(".");
  return `${signed}.${sign(null, Buffer.from(signed), key).toString("base64url")}`;
}

/** Splits a token and checks its header, but not its signature. */
export function parseToken(type: string, text: string): Token {
  const parts = text.length <= MAX_TOKEN_BYTES ? text.split(".", 4) : [];
  const [head, payload, signature] = parts.map(decode);
  if (parts.length !== 3 || !head || !payload || !signature) throw new TokenError("not a compact JWS");
  const keyId = /"kid":"([\w-]+)"/.exec(head.toString())?.[1];
  if (!keyId || head.toString() !== protectedHeader(keyId, type)) {
    throw new TokenError("unexpected JWS algorithm or type");
  }
  return { keyId, signed: Buffer.from(text.slice(0, text.lastIndexOf("."))), payload, signature };
}

export function checkSignature({ signed, signature }: Token, key: KeyObject): void {
  if (!isStrongPoint(signature.subarray(0, 32)) || !verify(null, signed, key, signature)) {
    throw new TokenError("the signature is invalid");
  }
}

export function claimsOf(token: Token): Record<string, unknown> {
  try {
    return { ...(JSON.parse(token.payload.toString()) as object) };
  } catch {
    throw new TokenError("the claims are not JSON");
  }
}

function protectedHeader(kid: string, typ: string): string {
  return JSON.stringify({ alg: "EdDSA", kid, typ });
}

function decode(text: string): Buffer | undefined {
  const bytes = Buffer.from(text, "base64url");
  return bytes.toString("base64url") === text ? bytes : undefined;
}

/** Excludes non-canonical and small-order points, on which Ed25519 libraries disagree. */
function isStrongPoint(bytes: Buffer): boolean {
  if (bytes.length !== 32) return false;
  const y = BigInt.asUintN(255, BigInt(`0x${Buffer.from(bytes).reverse().toString("hex")}`));
  return y < FIELD_PRIME && !SMALL_ORDER_Y.includes(y);
}
