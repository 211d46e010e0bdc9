import { createHash } from "node:crypto";

export function sha256(data: string | Uint8Array): string {
  return createHash("sha256").update(data).digest("hex");
}

/** Returns an idempotency key that every SDK derives alike. Length prefixes keep the parts unambiguous. */
export function deriveKey(purpose: string, parts: string[]): string {
  const hash = createHash("sha256").update(`ringfence/${purpose}/1\n`);
  for (const part of parts) {
    const length = Buffer.alloc(8);
    length.writeBigUInt64BE(BigInt(Buffer.byteLength(part)));
    hash.update(length).update(part);
  }
  return hash.digest("hex").slice(0, 32);
}
