/** The declaration of a guarded route, and its published form. */
import type { Request, RequestHandler } from "express";
import { resourceId } from "../names.js";
import type { HeaderRules } from "./attempt.js";
import type { BodyOptions } from "./body.js";
import type { Transaction } from "./database.js";
import { checkNames, checkRange } from "./options.js";
import { Rejection } from "./rejection.js";

const PARAMETER = /\{\*?(\w+)\}/g;
const PATH = /^(\/(:\w+|[^/:*?+(){}\\]*))*(\/\*\w+)?$/;

export interface RouteOptions<Command = unknown> extends HeaderRules, BodyOptions {
  /** The resource ID, with path parameters in braces: `release/{id}`. */
  resource: string;
  action: string;
  /** Validates the body, and returns everything that determines the effect. Default: the body. */
  command?: (body: unknown, req: Request) => Command | Promise<Command>;
  /** Headers that change the effect, and so are part of the fingerprint. */
  commandHeaders?: string[];
  /** Converts the resource's name with `resourceId`, for names such as file paths. Default: false. */
  escape?: boolean;
  /** Returns an external ID. A later write with the same one gets the first response. */
  businessKey?: (command: Command, req: Request) => string | string[] | undefined;
  /** Serializes writers on the grant's scopes, for invariants across rows. Default: false. */
  alone?: boolean;
  /** The party that resolves a conflict. Default: `human`. */
  conflicts?: "reread" | "human" | "owner";
  /** How long callers may retry with the same key. Default: the guard's retention. */
  retryForMs?: number;
  /** Middleware that runs first, also for replays, such as the service's own authentication. */
  middleware?: RequestHandler[];
  /** The application's own transaction function. It also commits for rejections, so it must not write. */
  transaction?: (work: Parameters<Transaction>[0], req: Request) => Promise<unknown>;
}

const OPTION_NAMES: Record<keyof RouteOptions, true> = {
  resource: true,
  action: true,
  command: true,
  commandHeaders: true,
  escape: true,
  businessKey: true,
  alone: true,
  conflicts: true,
  retryForMs: true,
  middleware: true,
  transaction: true,
  versioned: true,
  previews: true,
  strictKeys: true,
  rawBody: true,
  maxBodyBytes: true,
};

/** An entry of the discovery document. */
export interface PublishedRoute {
  method: string;
  path: string;
  resource: string;
  conflicts: string;
  retry: { with: string; for_ms: number };
  command_headers: string[];
}

/** Validates a declaration, so that mistakes show at startup. */
export function publish<Command>(
  method: string,
  path: string,
  options: RouteOptions<Command>,
  retentionMs: number,
): PublishedRoute {
  const { resource, action, conflicts = "human", retryForMs = retentionMs, commandHeaders = [] } = options;
  const invalid = (problem: string) => new TypeError(`${method} ${path}: ${problem}`);
  checkNames(options, OPTION_NAMES);
  if (!PATH.test(path))
    throw invalid("the path can contain only literal segments, `:name` and a final `*name`");
  if (!resource || resource.includes("/:"))
    throw invalid("set `resource` to a template such as `release/{id}`");
  if (!/^[\w.:-]{1,64}$/.test(action ?? ""))
    throw invalid("`action` needs 1 to 64 characters from `A-Z a-z 0-9 . _ : -`");
  if (!["reread", "human", "owner"].includes(conflicts))
    throw invalid("`conflicts` must be reread, human or owner");
  checkRange("retryForMs", retryForMs, 1, retentionMs);

  const template = path.replace(/:(\w+)/g, "{$1}").replace(/\*\w+/, "{$&}");
  const [inPath, inResource] = [parameters(template), parameters(resource)];
  const unknown = inResource.find((name) => !inPath.includes(name));
  if (unknown) throw invalid(`\`resource\` uses {${unknown}}, which is not a path parameter`);
  const omitted = inPath.find((name) => !inResource.includes(name));
  if (omitted && !options.command) {
    throw invalid(`the fingerprint would omit :${omitted}; add it to \`resource\` or \`command\``);
  }
  const retry = { with: "the same Idempotency-Key", for_ms: retryForMs };
  return {
    method,
    path: template,
    resource,
    conflicts,
    retry,
    command_headers: commandHeaders.map((name) => name.toLowerCase()),
  };
}

export function resourceOf(req: Request, options: Pick<RouteOptions, "resource" | "escape">): string {
  const name = options.resource.replace(PARAMETER, (_, parameter: string) => {
    const value = req.params[parameter];
    if (value === undefined)
      throw new TypeError(`:${parameter} is not set; create the router with \`mergeParams\``);
    const segments = [value].flat();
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

function parameters(template: string): string[] {
  return Array.from(template.matchAll(PARAMETER), ([, name = ""]) => name);
}
