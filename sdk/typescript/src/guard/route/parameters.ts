/** Whether the result of a route's `command` function states a parameter, or only has an equal value. */

/** A query or path parameter. */
export interface Parameter {
  /** A `hidden` parameter belongs to a mount path, and the framework leaves it out of `params`. */
  source: "query" | "params" | "hidden";
  name: string;
  values: string[];
  /** Whether `command` has read it. Reads of a hidden parameter cannot be watched. */
  wasRead: boolean;
}

export class ParameterCheck {
  readonly #returned: string[];
  readonly #values: Set<string>;

  /** `body` is a copy from before the call of `command`, which may modify its argument. */
  constructor(
    private readonly command: unknown,
    private readonly body: unknown,
    private readonly parameters: Parameter[],
  ) {
    this.#returned = leaves(command);
    this.#values = new Set(this.#returned);
  }

  /**
   * Returns whether the value occurs anywhere in the command, which may be chance. The short form of a command
   * omits these parameters. Stored records have that form, so this rule must never change.
   */
  occurs({ source, values, wasRead }: Parameter): boolean {
    if (source !== "hidden") return wasRead && values.every((value) => appears(value, this.#values));
    const count = (texts: string[]) => texts.filter((text) => appears(values[0]!, new Set([text]))).length;
    return count(this.#returned) > count(leaves(this.body));
  }

  /** Returns whether the command has the value under the parameter's name, so that no other value gives it. */
  isStated(parameter: Parameter): boolean {
    if (!this.#hasMember(parameter)) return false;
    if (parameter.source !== "query") return true;

    // A query parameter can be absent, and another input of its name would then give the same command.
    const name = foldName(parameter.name);
    return (
      membersNamed(name, this.body).length === 0 &&
      !this.parameters.some((other) => other !== parameter && foldName(other.name) === name)
    );
  }

  #hasMember({ name, values }: Parameter): boolean {
    const members = membersNamed(foldName(name), this.command);
    return members.length > 0 && members.every((member) => isConversion(member, values));
  }
}

/** Allows for the usual conversions: to a number, to a boolean and to a list. */
function appears(text: string, values: Set<string>): boolean {
  const forms = [text, String(Number(text)), { 1: "true", 0: "false" }[text] ?? text];
  return forms.some((form) => values.has(form)) || text.split(",").every((item) => values.has(item));
}

/** Allows for the same conversions, but a string keeps its spelling, and a list its order and length. */
function isConversion(member: unknown, values: string[]): boolean {
  const items: unknown[] = [member].flat();
  const texts = values.length === 1 && items.length > 1 ? values[0]!.split(",") : values;
  const isEqual = (item: unknown, text: string) =>
    typeof item === "number" || typeof item === "boolean"
      ? foldValue(String(item)) === foldValue(text)
      : item === text;
  return items.length === texts.length && texts.every((text, index) => isEqual(items[index], text));
}

function foldValue(text: string): string {
  if (text === "true") return "1";
  if (text === "false") return "0";
  return text.trim() && Number.isFinite(Number(text)) ? String(Number(text)) : text;
}

/** `dry_run` and `dryRun` are one name, and so are `tags[]` and `tags`. */
function foldName(name: string): string {
  return name.toLowerCase().replace(/[-_]|\[\]$/g, "");
}

function membersNamed(name: string, json: unknown): unknown[] {
  if (json === null || typeof json !== "object") return [];
  return Object.entries(json).flatMap(([key, value]: [string, unknown]) =>
    foldName(key) === name ? [value] : membersNamed(name, value),
  );
}

function leaves(json: unknown): string[] {
  return json !== null && typeof json === "object" ? Object.values(json).flatMap(leaves) : [String(json)];
}

/** Copies the members of parsed data. Unlike `structuredClone`, it accepts whatever middleware has added. */
export function copyMembers(data: unknown, seen = new Set<object>()): unknown {
  if (data === null || typeof data !== "object") return data;
  if (seen.has(data)) return {};
  seen.add(data);
  return Object.fromEntries(Object.entries(data).map(([name, value]) => [name, copyMembers(value, seen)]));
}
