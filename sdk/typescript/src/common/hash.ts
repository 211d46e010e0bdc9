import { createHash, hash } from "node:crypto";

export function sha256(data: string | Uint8Array): string {
  return hash("sha256", data);
}

/** Returns an idempotency key that every SDK derives alike. Length prefixes keep the parts unambiguous. */
export function deriveKey(purpose: string, parts: string[]): string {
  const digest = createHash("sha256").update(`ringfence/${purpose}/1\n`);
  for (const part of parts) {
    const length = Buffer.alloc(8);
    length.writeBigUInt64BE(BigInt(Buffer.byteLength(part)));
    digest.update(length).update(part);
  }
  return digest.digest("hex").slice(0, 32);
}
