/** The cached public keys of one cluster. */
import type { KeyObject } from "node:crypto";
import { importKey, keyIdOf } from "./jws.js";

/** Limits the fetches that unknown key IDs trigger, so that forged tokens cannot flood the cluster. */
const REFETCH_INTERVAL_MS = 5000;

/** The content of `/.well-known/jwks.json`. */
export interface KeySet {
  /** The cluster ID. */
  cluster: string;
  /** The public keys, as JWKs. */
  keys: { kty: string; crv?: string; x?: string }[];
}

export class Keys {
  readonly cluster: string;
  readonly #fetch: () => Promise<KeySet>;
  readonly #report: (error: unknown) => void;
  #keys: Map<string, KeyObject>;
  #refetch = Promise.resolve();
  #refetchedAt = -Infinity;

  constructor(initial: KeySet, fetch: () => Promise<KeySet>, report: (error: unknown) => void) {
    if (!initial.cluster)
      throw new Error("the key set has no `cluster`; pass the parsed /.well-known/jwks.json");
    this.cluster = initial.cluster;
    this.#fetch = fetch;
    this.#report = report;
    this.#keys = this.#import(initial);
  }

  /** Replaces the keys. On failure, the cached keys stay in use. */
  async refresh(): Promise<void> {
    this.#keys = this.#import(await this.#fetch());
  }

  async find(keyId: string): Promise<KeyObject | undefined> {
    if (!this.#keys.has(keyId)) {
      if (performance.now() - this.#refetchedAt >= REFETCH_INTERVAL_MS) {
        this.#refetchedAt = performance.now();
        this.#refetch = this.refresh().catch(this.#report);
      }
      await this.#refetch;
    }
    return this.#keys.get(keyId);
  }

  #import(set: KeySet): Map<string, KeyObject> {
    if (set.cluster !== this.cluster) {
      throw new Error(`the keys belong to cluster ${set.cluster}, expected ${this.cluster}; check the URL`);
    }
    const keys = set.keys.flatMap((jwk) => importKey(jwk) ?? []);
    if (keys.length === 0) throw new Error("the key set has no usable Ed25519 key");
    return new Map(keys.map((key) => [keyIdOf(key), key]));
  }
}
