import { createHash, randomUUID } from "node:crypto";
import { readFile, rm } from "node:fs/promises";
import { join, resolve } from "node:path";
import { messageOf, RingfenceError } from "../common/errors.js";
import { checkDuration } from "../common/time.js";
import type { Outcome } from "../once/outcome.js";
import { parseJson } from "../transport/wire.js";
import { createDirectory, createFile, ifExists, syncDirectory } from "./intent-files.js";
import { prune } from "./intent-prune.js";

const FORMAT = 1;
/** An outcome without its result, which a reader of format 1 would take for `null`. */
const FORMAT_OMITTED = 2;

/** The call that a record is about. A stored record can lack it. */
export interface Binding {
  cluster: string;
  tenant: string;
  /** A digest of the resource, action and command, which is the same in every tenant. */
  command: string;
  /** The operation's idempotency key. */
  key: string;
}

/** The files of a lane, in the order in which they are written. */
interface Records {
  key: string;
  /** The ID of the operation. */
  started: string;
  outcome: Outcome;
}

export interface Stored<Kind extends keyof Records> {
  value: Records[Kind];
  binding?: Binding;
}

/** One set of a slot's records. A slot has further lanes only if several clusters or tenants have used it. */
export interface LaneId {
  slot: string;
  index: number;
}

/**
 * Superseded by `once` without a `store`. See docs/reference/operations.md#intent-stores.
 *
 * A store is a directory of idempotency keys and results that survives a crash.
 *
 * Each file is created atomically and never changed, so processes share a store without locks. The file system must
 * support hard links. The clients of other languages cannot read it.
 *
 * Use one store for each cluster and tenant. If a store has recorded the same command through another cluster, the call
 * throws `Conflict` with the code `store_mismatch`, and runs nothing.
 */
export class IntentStore {
  /** The absolute path. The directory is created on first use. */
  readonly directory: string;

  constructor(directory: string) {
    this.directory = resolve(directory);
  }

  /** Returns the slot's random key, which is the same in every call and process. */
  async key(slot: string): Promise<string> {
    if (typeof slot !== "string" || !slot)
      throw new RingfenceError("invalid_field", "a slot must be a non-empty string");
    return this.laneKey({ slot, index: 0 });
  }

  /**
   * Removes the slots whose outcome was recorded over `olderThanMs` ago, and returns their number.
   *
   * A pruned slot is new, so **calling it runs the function again**. Slots without a recorded outcome stay, including
   * those of {@link IntentStore.key}. Other processes can use the store meanwhile.
   */
  async prune(olderThanMs: number): Promise<number> {
    const cutoff = Date.now() - checkDuration("olderThanMs", olderThanMs);
    return explain(`prune ${this.directory}`, () => prune(this.directory, cutoff));
  }

  /** @internal */
  async laneKey(lane: LaneId): Promise<string> {
    for (;;) {
      // Also for an existing key: its writer may not have synced the directory yet.
      await this.create(lane, "key", { value: randomUUID() });
      const key = await this.read(lane, "key");
      if (key) return key.value;
    }
  }

  /** @internal */
  read<Kind extends keyof Records>(lane: LaneId, kind: Kind): Promise<Stored<Kind> | undefined> {
    const path = this.#path(lane, kind);
    return explain(`read ${path}`, async () => {
      const text = await ifExists(readFile(path, "utf8"));
      if (text === undefined) return undefined;
      const file = parseJson(text) as (Stored<Kind> & { format: number }) | undefined;
      if (file?.value && [FORMAT, FORMAT_OMITTED].includes(file.format)) return file;
      throw new Error("the file is corrupt or from a newer release; deleting it can repeat the effect");
    });
  }

  /** Writes a record durably, unless it exists. Returns whether this call wrote it. @internal */
  create<Kind extends keyof Records>(lane: LaneId, kind: Kind, record: Stored<Kind>): Promise<boolean> {
    const path = this.#path(lane, kind);
    const value: Records[keyof Records] = record.value;
    const format = typeof value === "object" && value.omitted ? FORMAT_OMITTED : FORMAT;
    return explain(`write ${path}`, async () => {
      await createDirectory(this.directory);
      const created = await createFile(path, JSON.stringify({ format, slot: lane.slot, ...record }));
      await syncDirectory(this.directory);
      return created;
    });
  }

  /** @internal */
  remove(lane: LaneId, kind: keyof Records): Promise<void> {
    const path = this.#path(lane, kind);
    return explain(`remove ${path}`, async () => {
      await rm(path, { force: true });
      await syncDirectory(this.directory);
    });
  }

  #path({ slot, index }: LaneId, kind: string): string {
    const name = createHash("sha256").update(slot).digest("hex");
    return join(this.directory, `${name}${index > 0 ? `.${index}` : ""}.${kind}.json`);
  }
}

async function explain<T>(what: string, operation: () => Promise<T>): Promise<T> {
  try {
    return await operation();
  } catch (cause) {
    throw new RingfenceError("intent_store", `failed to ${what}: ${messageOf(cause)}`, { cause });
  }
}
