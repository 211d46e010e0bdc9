/** The facts about a call that later attempts need. The cluster stores them in the text `tool.reply`. */
import type { Failure } from "../common/failures.js";
import { PositionPin } from "../conversation/positions.js";

const MAX_CHARS = 256;

export interface Label {
  callId: string;
  /** Digests of the versions on which the call's arguments are based. */
  pin: string[];
  failure?: Failure;
  /** For a step that a tool has named, a digest of its call's step. */
  partOf?: string;
  positions?: PositionPin;
}

export function formatLabel({ callId, pin, failure, partOf, positions }: Label): string {
  const fields = Object.entries({
    of: partOf,
    failure: failure?.kind,
    status: failure?.status,
    on: failure?.subjects.join("."),
    read: failure?.toRead?.join("."),
    // The pins come last, because a truncated one only makes a write stale. Each needs its start.
    pin: positions ? pin[0] : pin.join("."),
    at: positions?.toString(),
    more: positions && pin.slice(1).join("."),
  });
  const pairs = fields.filter(([, value]) => value).map((pair) => pair.join("="));
  return [callId, ...pairs].join(";").slice(0, MAX_CHARS);
}

export function parseLabel(text: string): Label {
  const [callId = "", ...pairs] = text.split(";");
  const fields = new Map(pairs.map((pair) => pair.split("=") as [string, string]));
  const list = (name: string) => fields.get(name)?.split(".") ?? [];

  const kind = fields.get("failure") as Failure["kind"] | undefined;
  const status = Number(fields.get("status")) || undefined;
  const failure = kind && { kind, status, subjects: list("on"), toRead: fields.get("read")?.split(".") };
  const pin = [...list("pin"), ...list("more")];
  return { callId, pin, failure, partOf: fields.get("of"), positions: PositionPin.parse(fields.get("at")) };
}
