/**
 * The services that have a new address. The cluster keeps the address to which a write was sent. The worker translates
 * what it gets from the cluster, so the rest of the SDK knows only the new address.
 */
import { InvalidRequest, StepError } from "../common/errors.js";
import type { HistoryEntry } from "../common/types.js";
import { parseJson } from "../transport/wire.js";
import type { HistoryUpdate } from "./events.js";

const ADDRESS = /^([A-Z]+ )?(https?:\/\/[^/]+)/;
const ORIGIN = /^https?:\/\/[^/\\?#@\s]+\/?$/i;

function invalid(problem: string): InvalidRequest {
  return new InvalidRequest("invalid_field", `\`moved\` ${problem}`);
}

/** The text can contain a password, so the error does not quote it. */
function parseOrigin(text: unknown): string {
  if (typeof text === "string" && ORIGIN.test(text) && URL.canParse(text)) return new URL(text).origin;
  throw invalid(
    "must map each old origin to its new one, without a path or a user, as in " +
      '{ "https://old.example": "https://new.example:8443" }',
  );
}

/** Follows the moves of a service that has moved several times. */
function destination(origins: Map<string, string>, old: string): string {
  for (let [origin, left] = [old, origins.size]; left > 0; left--) {
    origin = origins.get(origin)!;
    if (!origins.has(origin)) return origin;
  }
  throw invalid(`leads from ${old} into a cycle; leave out the address that is in use`);
}

/** Returns the advice for a service that does not respond. */
export function declarationFor(origin: string): string {
  return `If the service has moved, pass \`moved: { "${origin}": "NEW_ORIGIN" }\` to \`take\``;
}

export class Moves {
  readonly origins = new Map<string, string>();
  /** The targets that the cluster has for the entries of services that have moved since, by number. */
  readonly #oldTargets = new Map<number, string>();
  readonly #formerArguments = new Map<string, string[]>();
  readonly #writtenSteps = new Set<string | null>();

  constructor(declared: Readonly<Record<string, string>> = {}) {
    // A `Map` has no entries of its own, and would pass for an empty declaration.
    if (Object.prototype.toString.call(declared) !== "[object Object]") parseOrigin(undefined);

    const origins = new Map<string, string>();
    for (const pair of Object.entries(declared)) {
      const [old, current] = [parseOrigin(pair[0]), parseOrigin(pair[1])];
      if ((origins.get(old) ?? current) !== current)
        throw invalid(`has two new addresses for ${old}; keep one`);
      origins.set(old, current);
    }
    for (const old of origins.keys()) this.origins.set(old, destination(origins, old));
  }

  get isDeclared(): boolean {
    return this.origins.size > 0;
  }

  /** Returns the error for a request to an old address, which may have another owner by now. */
  refusalOf(url: string): StepError | undefined {
    const old = URL.canParse(url) ? new URL(url).origin : "";
    const current = this.origins.get(old);
    if (!current) return undefined;
    return new StepError(
      "invalid_step",
      `a request to ${old} was not sent, because that service has moved; send it to ${current}, also if its URL ` +
        "is from the result of an earlier step",
    );
  }

  /** Translates an origin, a URL, or a method with a URL. Any other text stays as it is. */
  #address(text: string): string {
    return text.replace(
      ADDRESS,
      (_, method: string | undefined, origin: string) =>
        (method ?? "") + (this.origins.get(origin) ?? origin),
    );
  }

  translateEntry(entry: HistoryEntry): void {
    this.#oldTargets.delete(entry.number);
    if (!entry.target || entry.operation || this.#address(entry.target) === entry.target) return;

    this.#oldTargets.set(entry.number, entry.target);
    entry.target = this.#address(entry.target);
    if (mayBeWritten(entry)) this.#writtenSteps.add(entry.name);
  }

  translateUpdate(update: HistoryUpdate): void {
    if (update.entry) this.translateEntry(update.entry);
    const stored: unknown = parseJson(update.read_positions ?? "");
    if (stored) update.read_positions = JSON.stringify(this.#translate(stored));
  }

  #translate(value: unknown): unknown {
    if (typeof value === "string") return this.#address(value);
    if (Array.isArray(value)) return value.map((each) => this.#translate(each));
    if (typeof value !== "object" || !value) return value;

    const members = new Map<string, unknown>();
    for (const [key, member] of Object.entries(value)) {
      // A step that has read at both addresses keeps the positions of both.
      const name = this.#address(key);
      members.set(name, members.has(name) ? [members.get(name), member].join() : this.#translate(member));
    }
    return Object.fromEntries(members);
  }

  oldTargetOf({ number }: HistoryEntry): string | undefined {
    return this.#oldTargets.get(number);
  }

  /** The cluster accepts no other target for a write that may have taken effect. */
  targetToRecord(target: string, earlier?: HistoryEntry): string {
    const isResend = earlier?.target === target && mayBeWritten(earlier);
    return (isResend ? this.oldTargetOf(earlier) : undefined) ?? target;
  }

  /** Returns the forms that the JSON of a step's input can have had before a move. */
  formerTexts(input: string): string[] {
    const texts = [input];
    for (const [old, current] of this.origins) {
      const pattern = new RegExp(`${current.replace(/[^\w/:-]/g, "\\$&")}(?![\\w.:@-])`, "g");
      const replaced = texts.map((each) => each.replace(pattern, () => old));
      texts.push(...replaced.filter((each) => !texts.includes(each)));
    }
    return texts.slice(1);
  }

  noteArguments(digest: string, formerDigests: string[]): void {
    if (formerDigests.length > 0) this.#formerArguments.set(digest, formerDigests);
  }

  /** Returns the digests with which to begin a step, the likeliest first. */
  digestsFor(step: string, digest: string): string[] {
    const former = this.#formerArguments.get(digest) ?? [];
    return this.#writtenSteps.has(step) ? [...former, digest] : [digest, ...former];
  }
}

export function mayBeWritten({ outcome }: HistoryEntry): boolean {
  return outcome === "done" || outcome === "unknown";
}
