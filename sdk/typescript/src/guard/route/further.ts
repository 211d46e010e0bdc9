/** The actions that a command adds to its route's, and the further scopes that its approval covers. */
import { isResourceId, resourceId } from "../../common/names.js";
import type { Report } from "../cluster/background.js";
import { Rejection } from "../common/rejection.js";
import type { GuardRequest } from "./request.js";
import type { CommonRouteOptions } from "./route.js";

export const ACTION = /^[\w.:-]{1,64}$/;
export const PARAMETER = /\{\*?(\w+)\}/g;
const SUBTREE = /\/\*\*$/;
// The cluster accepts no more in one operation.
const MAX_ACTIONS = 16;
const MAX_SCOPES = 64;

type Options<Command> = Pick<
  CommonRouteOptions<Command, never>,
  "resource" | "action" | "escape" | "furtherActions" | "addActions" | "covers"
>;

/** The members of an attempt, a preview or a claim. An empty list is left out. */
export interface Further {
  further_actions?: string[];
  covers?: string[];
}

export function wrongFurther<Command>(options: Options<Command>): string | undefined {
  const [actions, covers] = [options.furtherActions ?? [], options.covers ?? []];
  if (actions.length > MAX_ACTIONS || !actions.every((action) => ACTION.test(action)))
    return `\`furtherActions\` takes up to ${MAX_ACTIONS} names of 1 to 64 characters from \`A-Z a-z 0-9 . _ : -\``;
  if (actions.some((action) => action.toLowerCase() === "create"))
    return "`create` cannot be a further action, because it lets a write add resources outside its grant; give it a route of its own";
  if (actions.includes(options.action))
    return `\`${options.action}\` is the route's own action; remove it from \`furtherActions\``;
  if (actions.length > 0 !== (typeof options.addActions === "function"))
    return "`furtherActions` and the function `addActions` need each other; pass both";
  if (covers.length > MAX_SCOPES) return `\`covers\` has over ${MAX_SCOPES} scopes; use subtrees`;

  const invalid = covers.find((template) => {
    const sample = template.replace(SUBTREE, "").replace(PARAMETER, "x");
    return options.escape ? !/^[^*{}]+$/.test(sample) || sample.includes("/:") : !isResourceId(sample);
  });
  if (invalid === undefined) return undefined;
  return `\`covers\` has the invalid scope \`${invalid}\`; use a template such as \`account/{to}\` or \`port/**\``;
}

/** Returns the members of a published route. A name that is not a path parameter is a field of the command. */
export function publishFurther<Command>(
  { furtherActions, covers }: Options<Command>,
  pathParameters: string[],
): Further {
  const published = (template: string) =>
    template.replace(PARAMETER, (placeholder, name: string) =>
      pathParameters.includes(name) ? placeholder : `{command[${name}]}`,
    );

  const members: Further = {};
  if (furtherActions?.length) members.further_actions = [...furtherActions];
  if (covers?.length) members.covers = covers.map(published);
  return members;
}

/** Returns a failure instead of throwing it, because a finished write must still be replayed. */
export async function furtherOf<Command>(
  options: Options<Command>,
  request: GuardRequest,
  command: Command,
  report: Report,
): Promise<{ further?: Further; failure?: Rejection }> {
  try {
    const actions = await addedActions(options, command, report);
    const scopes = (options.covers ?? []).map((template) => scopeOf(template, options, request, command));
    return { further: { further_actions: normalized(actions), covers: normalized(scopes) } };
  } catch (error) {
    if (error instanceof Rejection) return { failure: error };
    throw error;
  }
}

/** A retry must claim the same lists, or the cluster would take it for another operation. */
function normalized(values: string[]): string[] | undefined {
  return values.length > 0 ? [...new Set(values)].sort() : undefined;
}

async function addedActions<Command>(
  { resource, furtherActions = [], addActions }: Options<Command>,
  command: Command,
  report: Report,
): Promise<string[]> {
  if (!addActions) return [];
  let result: unknown;
  try {
    // JavaScript callers can pass an async function, whose rejection must not go unhandled.
    result = await Promise.resolve(addActions(command));
  } catch (error) {
    if (error instanceof Rejection) throw error;
    report(`\`addActions\` of a write to ${resource} failed`, error);
    throw new Rejection(
      "invalid_field",
      "the route's `addActions` failed for this command; correct the command, or ask the service's owner to check the log",
    );
  }

  const actions =
    Array.isArray(result) || result instanceof Set ? [...(result as Iterable<string>)] : undefined;
  if (actions?.every((action) => furtherActions.includes(action))) return actions;
  const problem = "did not return an array of its `furtherActions`";
  report(`\`addActions\` of a write to ${resource} ${problem}`, undefined);
  throw new Rejection(
    "forbidden",
    `the route's \`addActions\` ${problem}; ask the service's owner to correct it`,
  );
}

function scopeOf(
  template: string,
  { escape }: { escape?: boolean },
  request: GuardRequest,
  command: unknown,
): string {
  const stem = template.replace(SUBTREE, "");
  const name = stem.replace(PARAMETER, (_, field: string) => {
    const segments = segmentsOf(field, request, command);
    // Escaping drops some of these, which would turn `account/{to}/**` into `account/**`.
    if (segments.length > 0 && !segments.some((segment) => /^\.{0,2}$|\//.test(segment)))
      return segments.join("/");
    const detail = `\`${field}\` is missing or invalid in \`${template}\`; send an integer, or a name without \`/\``;
    throw new Rejection("invalid_field", detail, { field });
  });

  let resource;
  try {
    resource = escape ? resourceId(name) : name;
  } catch (error) {
    throw new Rejection(
      "invalid_resource",
      `cannot fill in \`${template}\`: ${(error as RangeError).message}`,
    );
  }
  if (isResourceId(resource)) return resource + template.slice(stem.length);
  throw new Rejection(
    "invalid_resource",
    `cannot fill in \`${template}\`; use values with 1 to 128 characters from \`A-Z a-z 0-9 . _ ~ : @ + -\``,
  );
}

/** A path parameter takes precedence, so that the body cannot redirect a scope that the path names. */
function segmentsOf(
  name: string,
  { params = {}, hiddenParams = [] }: GuardRequest,
  command: unknown,
): string[] {
  const parameter = [...Object.entries(params), ...hiddenParams].find(([other]) => other === name);
  if (parameter) return [parameter[1] ?? []].flat().map(String);

  const isRecord = typeof command === "object" && command !== null && !Array.isArray(command);
  const value = isRecord ? (command as Record<string, unknown>)[name] : undefined;
  return typeof value === "string" || Number.isSafeInteger(value) ? [String(value)] : [];
}
