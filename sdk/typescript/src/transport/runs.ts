import { randomUUID } from "node:crypto";
import { checkDuration } from "../common/time.js";
import type { RunInfo } from "../common/types.js";
import type { CallOptions, Session } from "./session.js";
import { route } from "./wire.js";

/** Extends a run or a job. */
export async function extendRun(
  session: Session,
  id: string,
  byMs: number,
  { key = randomUUID(), ...options }: CallOptions & { key?: string } = {},
): Promise<RunInfo> {
  const body = { by_ms: checkDuration("byMs", byMs) };
  return (await session.send<RunInfo>("POST", route`/v1/runs/${id}/extend`, { ...options, key, body })).body;
}
