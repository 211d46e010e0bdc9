/** The calls of `begin_read`, which gives a read all that it needs in one statement. */
import { type Arguments, ask, call } from "../database/calls.js";
import type { Engine } from "../write/engine.js";
import type { Family } from "./read-tables.js";

export interface ReadStart {
  read_position: string;
  /** Null if the resource certainly has no row. */
  version: number | null;
  direct_header: string | null;
  families: Family[] | null;
  /** The argument of `finish_read`, if only the response will name the resource. */
  started: string | null;
}

/** The version of a direct read's resource when its request arrived, and the header with that version. */
export type ReadVersion = Pick<ReadStart, "version" | "direct_header">;

/** A direct read that has begun. Its `resource` is undefined if the response names it. */
export interface DirectRead {
  engine: Engine;
  resource: string | undefined;
  start: Promise<ReadStart>;
}

export function readPosition(engine: Engine): Promise<ReadStart> {
  return beginRead(engine, {});
}

export function readVersion(engine: Engine, resource: string): Promise<Pick<ReadStart, "version">> {
  return beginRead(engine, { resource, needs_position: false });
}

export function beginDirectRead(engine: Engine, resource?: string): DirectRead {
  const start = beginRead(engine, { resource, is_direct: true });
  // The read may begin before anything waits for it.
  start.catch(() => undefined);
  return { engine, resource, start };
}

export function finishRead({ pool }: Engine, resource: string, started: string): Promise<ReadVersion> {
  return ask(pool, call("ringfence.finish_read", { resource, started }));
}

function beginRead({ pool }: Engine, named: Arguments): Promise<ReadStart> {
  return ask(pool, call("ringfence.begin_read", named));
}
