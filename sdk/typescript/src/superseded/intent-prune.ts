/** Removal of finished slots from an intent store's directory. */
import { randomUUID } from "node:crypto";
import { link, readdir, rename, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { hasCode } from "../common/errors.js";
import { ifExists, syncDirectory } from "./intent-files.js";

/** After this time, a temporary file or a marker belongs to a process that has died. */
const ABANDONED_MS = 3_600_000;
const SLOT = String.raw`[0-9a-f]{64}(?:\.\d+)?`;
const OUTCOME = new RegExp(String.raw`^(${SLOT})\.outcome\.json$`);
const MARKER = new RegExp(String.raw`^(${SLOT})\.pruning\.(\d+)\.[\w-]+$`);
const TEMPORARY = new RegExp(String.raw`^${SLOT}\.\w+\.json\.[\w-]+\.tmp$`);

/** Removes the slots whose outcome was written before `cutoff`, a Unix time in milliseconds. Returns their number. */
export async function prune(directory: string, cutoff: number): Promise<number> {
  const abandoned = Date.now() - ABANDONED_MS;
  let removed = 0;
  for (const name of (await ifExists(readdir(directory))) ?? []) {
    const path = join(directory, name);
    const [outcome, marker] = [OUTCOME.exec(name), MARKER.exec(name)];
    if (TEMPORARY.test(name) && (await isOlder(path, abandoned))) await rm(path, { force: true });
    const slot = outcome?.[1] ?? (marker && Number(marker[2]) < abandoned ? marker[1] : undefined);
    if (slot && (await isOlder(path, cutoff)) && (await removeSlot(directory, slot, path, cutoff))) removed++;
  }
  return removed;
}

/**
 * Renames the outcome to a marker first. Only one process can, so a second one cannot remove the files of a call
 * that has used the slot again. A crash leaves the key, with which the cluster still finds the operation.
 */
async function removeSlot(
  directory: string,
  slot: string,
  outcome: string,
  cutoff: number,
): Promise<boolean> {
  const file = (suffix: string) => join(directory, `${slot}.${suffix}`);
  const marker = file(`pruning.${Date.now()}.${randomUUID()}`);
  const ended = await ifExists(rename(outcome, marker).then(() => stat(marker)));
  if (!ended) return false;
  const isDue = ended.mtimeMs <= cutoff;
  // After an interrupted pruning, a file that is newer than the outcome belongs to a later call.
  const newest = outcome === file("outcome.json") ? cutoff : ended.mtimeMs;
  if (isDue) {
    // The key of a further lane stays, because a reader stops at the first lane without one.
    for (const kind of slot.includes(".") ? ["started"] : ["started", "key"]) {
      const path = file(`${kind}.json`);
      if (await isOlder(path, newest)) await rm(path, { force: true });
      await syncDirectory(directory);
    }
  } else {
    await link(marker, file("outcome.json")).catch((error) => {
      if (!hasCode(error, "EEXIST")) throw error;
    });
  }
  await rm(marker, { force: true });
  return isDue;
}

async function isOlder(path: string, time: number): Promise<boolean> {
  return ((await ifExists(stat(path)))?.mtimeMs ?? Infinity) <= time;
}
