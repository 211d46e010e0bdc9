/** The declaration of a guarded route, and its published form. */
import type { ClientBase } from "pg";
import { isResourceId, resourceId } from "../../common/names.js";
import { checkNames, checkRange } from "../common/options.js";
import type { Version } from "../common/preconditions.js";
import { Rejection } from "../common/rejection.js";
import type { HandlerResult } from "../common/response.js";
import type { HeaderRules } from "../write/attempt.js";
import type { Claim } from "../write/claim.js";
import { isUnusual } from "../write/spellings.js";
import type { BodyOptions } from "./body.js";
import { ACTION, PARAMETER, publishFurther, wrongFurther } from "./further.js";
import { type PositionOptions, wrongPositions } from "./position-options.js";
import type { GuardRequest } from "./request.js";
import { type StandardSchema, isSchema } from "./schema.js";

const PATH = /^(\/(:\w+|[^/:*?+(){}\\]*))*(\/\*\w+)?$/;
export const METHODS: Method[] = ["PUT", "PATCH", "POST", "DELETE"];
const MAX_DEADLINE_MS = 2 ** 31 - 1;

/** These headers can differ between the sends of one write, so they are never part of its command. */
export const PROTOCOL_HEADER =
  /^((want-)?ringfence-.*|idempotency-key|if-(none-)?match|x-request-id|trace(parent|state)|content-length|connection|host)$/i;

/** The methods of guarded routes. */
export type Method = "PUT" | "PATCH" | "POST" | "DELETE";

/** The options of every guarded route. `Context` is the framework's request. */
export interface CommonRouteOptions<Command, Context> extends Omit<HeaderRules, "versioned">, BodyOptions {
  /** The resource ID, with path parameters in braces: `release/{id}`. */
  resource: string;
  /** The action that the grant must allow. */
  action: string;
  /** The actions that `addActions` may return, such as `large_refund`. None can be `create`. */
  furtherActions?: string[];
  /**
   * Returns the further actions that a command has besides the route's own. The grant must allow each, and the
   * strictest rule applies. If this function fails, the write is rejected.
   */
  addActions?: (command: Command) => readonly string[] | ReadonlySet<string>;
  /**
   * The further scopes that an approval of the write covers, such as `port/**` or `account/{to}`. A name is a path
   * parameter, or else a top-level field of the command. Their rules apply to the write.
   */
  covers?: string[];
  /** Declares that the route creates a resource and chooses its ID, so callers state no version. Default: false. */
  creates?: boolean;
  /**
   * Validates the body, and returns everything that determines the effect. It is a function, or a schema of a
   * library such as Zod, whose issues give `400 invalid_field`. Default: the body.
   */
  command?: ((body: unknown, req: Context) => Command | Promise<Command>) | StandardSchema<Command>;
  /**
   * Headers that change the effect, and so are part of the fingerprint. The guard adds any other that it sees the
   * handler read. A retry with another value gets `422 fingerprint_conflict`, if the response is stored. An approved
   * write that reads an unlisted header is rolled back and asks again, or after a real commit or the claim of an effect
   * has an unknown outcome. The retry of an effect with an unknown outcome is not compared with an unlisted header.
   */
  commandHeaders?: string[];
  /** Query parameters that the route accepts. Those that are sent are part of the fingerprint. */
  query?: string[];
  /** Inputs that never change the effect: parameters, headers, declared cookies, and members that `command` skips. */
  ignore?: string[];
  /**
   * The handling of a query parameter or body member that the command does not account for: `reject` the
   * request, or `include` the input in the fingerprint. Default: `include` on Express, on a protected route and
   * with the guard option `agent`, otherwise `reject`.
   */
  unlisted?: "reject" | "include";
  /** Converts the resource's name with `resourceId`, for names such as file paths. Default: true on a protected route. */
  escape?: boolean;
  /**
   * Declares that keys such as `07` and `7` name different rows. Otherwise a route that is not protected accepts only
   * the usual spelling of a number or UUID. Default: false.
   */
  textKeys?: boolean;
  /** Returns an external ID. A later write with the same one gets the first response. */
  businessKey?: (command: Command, req: Context) => string | string[] | undefined;
  /** The party that resolves a conflict. Default: `human`. */
  conflicts?: "reread" | "human" | "owner";
  /** How long callers may retry with the same key. Default: the guard's retention. */
  retryForMs?: number;
  /**
   * With true, the handler's commits are savepoints, so that a failure undoes them all. That is wrong if the handler has
   * an effect outside the database, such as a payment after a marker. With false, they are real. Default: they are real,
   * but once the handler has committed twice, the route refuses agents until you choose.
   *
   * For an agent, any change after the first commit counts as a second. For a person, the guard counts the explicit
   * commits after an `INSERT`, `UPDATE`, `DELETE` or `MERGE`, and records the route in the background. If you have
   * corrected a handler, clear the list with `UPDATE ringfence.history SET repeated_commits = DEFAULT`.
   */
  atomic?: boolean;
  /**
   * Declares that a response may be stored for retries although it has `Cache-Control: no-store`. One with a credential,
   * or above the size limit, is still not stored. Default: false.
   */
  storeResponse?: boolean;
}

/** The options of a route that writes to the guard's database. */
export interface WriteRouteOptions<Command, Context>
  extends CommonRouteOptions<Command, Context>, HeaderRules, PositionOptions<Command> {
  /** Serializes writers on the grant's scopes, for invariants across resources. Default: false. */
  alone?: boolean;
  /**
   * Shows an approver the rows that a write changes. The guard runs the handler before the approval and rolls it
   * back, so set this only if a rollback undoes all that the handler does. This needs `protected`. Default: false.
   *
   * A listener for the end of the response also runs after a dry run, so start a task there only if the response has a
   * successful status and is not a preview. A call of another guarded route would commit before the approval. The guard
   * rejects such a call in the same process, but does not detect one over the network, or one without an agent's
   * account.
   */
  summary?: boolean;
  /** How long the handler may run between two statements. Default: the database's limit, or 10 s if it has none. */
  idleTimeoutMs?: number;
  /**
   * The application's own transaction function. It passes a `pg` client at `READ COMMITTED` to `work`, and
   * resolves after the commit. It also commits for rejections and replays, so it must not write. On a route with
   * `summary`, `work` throws once the guard has undone the handler, so that the function rolls back.
   */
  transaction?: (work: (db: ClientBase) => Promise<void>, req: Context) => Promise<unknown>;
}

/** The options of a route that has an effect outside the database. */
export interface EffectRouteOptions<Command, Context> extends CommonRouteOptions<Command, Context> {
  /** The time after which an attempt without a recorded outcome is `unknown`. */
  deadlineMs: number;
  /**
   * Asks the provider about `claim.stableKey` before every call. Returns the response if the effect has happened,
   * and `undefined` if not. Without it, only {@link Guard.resolve} ends an unknown operation.
   */
  lookUp?: (
    claim: Claim,
    command: Command,
    req: Context,
  ) => HandlerResult | undefined | Promise<HandlerResult | undefined>;
  /** Reads the resource's version through `db`. Callers must then state it. Default: the route is unversioned. */
  version?: (db: ClientBase, command: Command, req: Context) => Promise<Version | null | undefined>;
  /**
   * Checks the route's resource against the caller's read positions, before the claim. `"direct"` also requires a
   * direct read of it. Default: true on a protected route. Another route is checked too if it has no `version`,
   * and a protected table has its resource.
   */
  positions?: boolean | "direct";
}

/** The further options of a route whose tables are protected with the SQL function `ringfence.protect`. */
export interface ProtectedOptions {
  /** Lets the guard compare and return the version. The handler takes its database from {@link Guard.db}. */
  protected: true;
  /** Whether callers must state the version that they expect. Default: true, unless the route `creates` or checks `positions`. */
  versioned?: boolean;
}

/** An entry of the discovery document. */
export interface PublishedRoute {
  /** The method, in uppercase. */
  method: string;
  /** The path template, with parameters in braces. */
  path: string;
  /** The name of the operation, if the path is an endpoint. */
  operation?: string;
  /** The template of the resource ID. */
  resource: string;
  /** The action that the grant must allow. */
  action?: string;
  /** Whether callers must state the version that they expect. */
  versioned?: boolean;
  /** Whether the route creates a resource and chooses its ID. */
  creates?: boolean;
  /** The path template of a GET route that returns the resource's version, if one is declared. */
  read?: string;
  /** The party that resolves a conflict. */
  conflicts: string;
  /** The way and the time in which callers may retry. */
  retry: { with: string; for_ms: number };
  /** The headers that are part of the fingerprint. */
  command_headers: string[];
  /** Set if a request for approval has a summary. */
  summary?: true;
  /** The further actions that a command can have, if any. */
  further_actions?: string[];
  /** The templates of the covered scopes, if any. `{command[name]}` stands for a field of the command. */
  covers?: string[];
}

type SingleKind = "string" | "number" | "boolean" | "function" | "array of strings";
type Kind = SingleKind | `boolean or ${SingleKind}`;

const COMMON_KINDS: Record<keyof CommonRouteOptions<unknown, unknown>, Kind> = {
  resource: "string",
  action: "string",
  furtherActions: "array of strings",
  addActions: "function",
  covers: "array of strings",
  creates: "boolean",
  command: "function",
  commandHeaders: "array of strings",
  query: "array of strings",
  ignore: "array of strings",
  unlisted: "string",
  escape: "boolean",
  textKeys: "boolean",
  businessKey: "function",
  conflicts: "string",
  retryForMs: "number",
  atomic: "boolean",
  storeResponse: "boolean",
  previews: "boolean",
  strictKeys: "boolean",
  rawBody: "boolean",
  form: "boolean",
  maxBodyBytes: "number",
};
export const WRITE_KINDS: Record<keyof WriteRouteOptions<unknown, unknown>, Kind> = {
  ...COMMON_KINDS,
  versioned: "boolean",
  alone: "boolean",
  summary: "boolean",
  idleTimeoutMs: "number",
  transaction: "function",
  positions: "boolean or string",
  disregardsIndependent: "boolean or function",
};
export const EFFECT_KINDS: Record<keyof EffectRouteOptions<unknown, unknown>, Kind> = {
  ...COMMON_KINDS,
  deadlineMs: "number",
  lookUp: "function",
  version: "function",
  positions: "boolean or string",
};
const PROTECTED_KINDS: Record<keyof ProtectedOptions, Kind> = {
  protected: "boolean",
  versioned: "boolean",
};

export function isProtected(options: object): options is ProtectedOptions {
  return (options as Partial<ProtectedOptions>).protected === true;
}

/** Validates a declaration, so that mistakes show at startup. */
export function publish<Command, Context>(
  method: string,
  path: string,
  options: CommonRouteOptions<Command, Context>,
  kinds: Record<string, Kind>,
  retentionMs: number,
): PublishedRoute {
  const { resource, conflicts = "human", retryForMs = retentionMs, commandHeaders = [] } = options;
  if (isProtected(options)) kinds = { ...kinds, ...PROTECTED_KINDS };
  // This comes first, because `checkNames` would not say why an effect has no `disregardsIndependent` or `summary`.
  const write = options as WriteRouteOptions<Command, Context>;
  const misuse = wrongPositions(write) ?? wrongSummary(write);
  if (misuse) throw new TypeError(`${method} ${path}: ${misuse}`);
  checkNames(options, kinds);
  const problem =
    wrongKind(options, kinds) ??
    wrongLocation(method, path, resource) ??
    wrongValue(options) ??
    wrongFurther(options);
  if (problem) throw new TypeError(`${method} ${path}: ${problem}`);
  checkRange("retryForMs", retryForMs, 1, retentionMs);
  checkRange("maxBodyBytes", options.maxBodyBytes ?? 0, 0);
  checkRange("idleTimeoutMs", write.idleTimeoutMs ?? 1, 1, MAX_DEADLINE_MS);
  if (kinds.deadlineMs) {
    checkRange(
      "deadlineMs",
      (options as EffectRouteOptions<Command, Context>).deadlineMs,
      1,
      MAX_DEADLINE_MS,
    );
  }
  return {
    method,
    path: templateOf(path),
    resource,
    action: options.action,
    versioned: isVersioned(options),
    creates: options.creates ?? false,
    conflicts,
    retry: { with: "the same Idempotency-Key", for_ms: retryForMs },
    command_headers: commandHeaders.map((name) => name.toLowerCase()),
    ...(write.summary && { summary: true }),
    ...publishFurther(options, parameters(templateOf(path))),
  };
}

function wrongSummary(options: { summary?: boolean; deadlineMs?: number }): string | undefined {
  if (!options.summary) return undefined;
  if (options.deadlineMs !== undefined)
    return "`summary` runs the handler before the approval, and a rollback cannot undo an external effect; remove it";
  return isProtected(options)
    ? undefined
    : "`summary` lists only rows of protected tables; add `protected: true`";
}

function isVersioned(options: {
  creates?: boolean;
  versioned?: boolean;
  deadlineMs?: number;
  version?: unknown;
  positions?: unknown;
}): boolean {
  // An external effect has a version only if the route or the database can read one.
  if (options.deadlineMs !== undefined && !isProtected(options)) return Boolean(options.version);
  return options.versioned ?? !(options.creates || options.positions);
}

function wrongKind(options: object, kinds: Record<string, Kind>): string | undefined {
  const kindOf = (value: unknown) =>
    Array.isArray(value) && value.every((item) => typeof item === "string")
      ? "array of strings"
      : isSchema(value)
        ? "function"
        : typeof value;
  const [name] =
    Object.entries(options).find(
      ([name, value]) => value != null && !kinds[name]!.split(" or ").includes(kindOf(value)),
    ) ?? [];
  return name && `\`${name}\` has the wrong type; expected ${kinds[name]}`;
}

function wrongLocation(method: string, path: string, resource: string): string | undefined {
  if (!METHODS.includes(method as Method)) return `the method must be one of ${METHODS.join(", ")}`;
  return wrongPath(path, resource);
}

export function wrongPath(path: string, resource: string): string | undefined {
  if (typeof path !== "string" || !PATH.test(path))
    return "the path can contain only literal segments, `:name` and a final `*name`";
  if (!resource || resource.includes("/:")) return "set `resource` to a template such as `release/{id}`";
  const unknown = parameters(resource).find((name) => !parameters(templateOf(path)).includes(name));
  return unknown && `\`resource\` uses {${unknown}}, which is not a path parameter`;
}

function wrongValue<Command, Context>(options: CommonRouteOptions<Command, Context>): string | undefined {
  const { resource, action = "", conflicts = "human", unlisted = "reject" } = options;
  if (!options.escape && !isResourceId(resource.replace(PARAMETER, "x")))
    return "`resource` never gives a valid resource ID; use segments from `A-Z a-z 0-9 . _ ~ : @ + -`";
  if (!ACTION.test(action)) return "`action` needs 1 to 64 characters from `A-Z a-z 0-9 . _ : -`";
  if (!["reread", "human", "owner"].includes(conflicts)) return "`conflicts` must be reread, human or owner";
  if (!["reject", "include"].includes(unlisted)) return "`unlisted` must be reject or include";
  if (options.creates && isVersioned(options))
    return "a route that `creates` has no version to compare; remove `versioned` or `version`";
  if (options.form && options.rawBody) return "`form` and `rawBody` exclude each other; keep one";
  if (isProtected(options) && "version" in options)
    return "the database has the version of a protected route; remove `version`";
  const varying = options.commandHeaders?.find((name) =>
    /^ringfence-(grant|approval|preview|read-position)$/i.test(name),
  );
  return varying && `${varying} differs between retries; remove it from \`commandHeaders\``;
}

export function resourceOf(
  params: GuardRequest["params"],
  options: { resource: string; escape?: boolean },
): string {
  const name = options.resource.replace(PARAMETER, (_, parameter: string) => {
    const value = params?.[parameter];
    if (value === undefined)
      throw new TypeError(`the request has no path parameter \`${parameter}\`; pass it on`);
    const segments = [value].flat().map(String);
    // Otherwise `a%2Fb` would place the row "a/b" under a lease on `a/**`.
    if (segments.some((segment) => segment.includes("/"))) {
      throw new Rejection("invalid_resource", `the path parameter \`${parameter}\` cannot contain \`%2F\``);
    }
    return segments.join("/");
  });
  try {
    return options.escape ? resourceId(name) : name;
  } catch (error) {
    throw new Rejection("invalid_resource", (error as RangeError).message);
  }
}

/** Rejects a key such as `07`, which could reach the row of `7` past that row's leases and rules. */
export function wrongSpelling(
  params: GuardRequest["params"],
  options: { resource: string; textKeys?: boolean },
): Rejection | undefined {
  // The database names the rows of a protected route.
  if (options.textKeys || isProtected(options)) return undefined;
  const keys = parameters(options.resource).flatMap((name) => params?.[name] ?? []);
  const key = keys.map(String).find(isUnusual);
  if (key === undefined) return undefined;
  return new Rejection(
    "invalid_resource",
    `the key \`${key}\` is an unusual spelling of a number or UUID; use the usual one. If the keys are text, the ` +
      "service's owner must declare the route with `textKeys: true`",
  );
}

/** Returns `undefined` if the parameters give no valid resource ID. */
export function validResourceOf(...call: Parameters<typeof resourceOf>): string | undefined {
  try {
    const resource = resourceOf(...call);
    return isResourceId(resource) ? resource : undefined;
  } catch (error) {
    if (error instanceof Rejection) return undefined;
    throw error;
  }
}

/** Returns an expression that matches the requests of a path, with a named group for each parameter. */
export function patternOf(path: string): RegExp {
  const segments = path
    .replace(/\/$/, "")
    .split("/")
    .map((segment) => {
      if (segment.startsWith(":")) return `(?<${segment.slice(1)}>[^/]+)`;
      if (segment.startsWith("*")) return `(?<${segment.slice(1)}>.+)`;
      return segment.replace(/\W/g, "\\$&");
    });
  return new RegExp(`^${segments.join("/")}/?$`);
}

export function pathOf(url: string): string {
  return url.replace(/^\w+:\/\/[^/]*|[?#].*/gs, "");
}

/** Returns the names in the braces of a template. */
export function parameters(template: string): string[] {
  return Array.from(template.matchAll(PARAMETER), ([, name = ""]) => name);
}

/** Throws if a path has a part whose value a router that keeps one value for each name would drop. */
export function checkParameterNames(path: string): void {
  const names = Array.from(path.matchAll(/[:*](\w*)/g), ([, name]) => name);
  if (names.includes("") || new Set(names).size < names.length) {
    throw new TypeError(
      `${path}: the guard cannot see every variable part of the path; give each its own name`,
    );
  }
}

export function templateOf(path: string): string {
  return path.replace(/:(\w+)/g, "{$1}").replace(/\*\w+/, "{$&}");
}

/** Returns the name of a path's final `*name`, if it has one. */
export function wildcardOf(path: string): string | undefined {
  return /\/\*(\w+)$/.exec(path)?.[1];
}

export function joinPaths(prefix: string, path: string): string {
  const base = prefix.replace(/\/$/, "");
  return base && path === "/" ? base : base + path;
}
