import { createHash, randomUUID } from "node:crypto";
import { link, mkdir, open, readFile, rm, writeFile } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { hasCode, messageOf, RingfenceError } from "../errors.js";
import { parseJson } from "../transport/wire.js";
import type { Ending } from "../types.js";

const FORMAT = 1;

export interface Outcome {
  fingerprint: string;
  state: Ending;
  body: unknown;
}

/** The files of a slot, in the order in which they are written. */
interface Records {
  key: string;
  started: string;
  outcome: Outcome;
}

/**
 * A directory of idempotency keys and results that survives a crash.
 *
 * Each file is created atomically and never changed, so processes share a store without locks.
 */
export class IntentStore {
  readonly directory: string;

  constructor(directory: string) {
    this.directory = resolve(directory);
  }

  /** Returns the slot's random key, which is the same in every call and process. */
  async key(slot: string): Promise<string> {
    if (typeof slot !== "string" || !slot)
      throw new RingfenceError("invalid_field", "a slot must be a non-empty string");
    // Also for an existing key: its writer may not have synced the directory yet.
    await this.create(slot, "key", randomUUID());
    return (await this.read(slot, "key"))!;
  }

  /** @internal */
  async read<Kind extends keyof Records>(slot: string, kind: Kind): Promise<Records[Kind] | undefined> {
    const path = this.#path(slot, kind);
    try {
      const file = parseJson(await readFile(path, "utf8")) as
        { format: number; value?: Records[Kind] } | undefined;
      if (file?.format === FORMAT && file.value) return file.value;
      throw new Error("the file is corrupt or from a newer release; deleting it can repeat the effect");
    } catch (cause) {
      if (hasCode(cause, "ENOENT")) return undefined;
      throw new RingfenceError("intent_store", `failed to read ${path}: ${messageOf(cause)}`, { cause });
    }
  }

  /** Writes a record durably, unless it exists. Returns whether this call wrote it. @internal */
  async create<Kind extends keyof Records>(slot: string, kind: Kind, value: Records[Kind]): Promise<boolean> {
    const path = this.#path(slot, kind);
    try {
      await createDirectory(this.directory);
      const created = await createFile(path, JSON.stringify({ format: FORMAT, slot, value }));
      await syncDirectory(this.directory);
      return created;
    } catch (cause) {
      throw new RingfenceError("intent_store", `failed to write ${path}: ${messageOf(cause)}`, { cause });
    }
  }

  #path(slot: string, kind: string): string {
    return join(this.directory, `${createHash("sha256").update(slot).digest("hex")}.${kind}.json`);
  }
}

async function createFile(path: string, text: string): Promise<boolean> {
  const temporary = `${path}.${randomUUID()}.tmp`;
  try {
    await writeFile(temporary, text, { mode: 0o600, flush: true });
    await link(temporary, path);
    return true;
  } catch (error) {
    if (hasCode(error, "EEXIST")) return false;
    throw error;
  } finally {
    await rm(temporary, { force: true });
  }
}

async function createDirectory(directory: string): Promise<void> {
  const first = await mkdir(directory, { recursive: true, mode: 0o700 });
  for (let path = directory; first && path.startsWith(first); path = dirname(path))
    await syncDirectory(dirname(path));
}

async function syncDirectory(path: string): Promise<void> {
  if (process.platform === "win32") return;
  const handle = await open(path);
  await handle.sync().finally(() => handle.close());
}
