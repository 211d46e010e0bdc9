import { randomUUID } from "node:crypto";
import { Conflict, NotFound } from "../common/errors.js";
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
  try {
    return (await session.send<RunInfo>("POST", route`/v1/runs/${id}/extend`, { ...options, key, body }))
      .body;
  } catch (cause) {
    if (!(cause instanceof NotFound)) throw cause;
    // If the run exists, the node lacks the route.
    await session.send("GET", route`/v1/runs/${id}`, options);
    const message = `extending ${id} needs a cluster at feature level 16; upgrade all of its nodes`;
    throw new Conflict("invalid_transition", message, { cause });
  }
}
