/** The command of a request. Every input that can change the effect is part of it, or is rejected. */
import { sha256 } from "../../common/hash.js";
import { Secret, isCredentialHeader } from "../common/credentials.js";
import { header } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";
import { digested } from "../upgrade/digests.js";
import { snapshot } from "../write/attempt.js";
import type { Identity } from "../write/identity.js";
import { type BodyOptions, declaresBody, readBody } from "./body.js";
import { parseFields } from "./form.js";
import { type Parameter, ParameterCheck, copyMembers } from "./parameters.js";
import { type Member, watchReads } from "./reads.js";
import type { GuardRequest } from "./request.js";
import { type CommonRouteOptions, PROTOCOL_HEADER, parameters } from "./route.js";
import { applySchema, asInvalidField, isSchema } from "./schema.js";

/** The JSON form of the usual secret types. It would give all secrets the same fingerprint. */
const REDACTED = /^(\*+|[<[](redacted|secret|hidden)[>\]]|redacted)$/i;

export interface Inputs<Command> {
  /** The handler's argument. */
  command: Command;
  identity: Identity;
}

/** Returns the form of an input that the guard adds to the command. */
interface Encoders {
  /** For a header of `commandHeaders`. */
  listed: (value: unknown, name: string) => unknown;
  declared: (value: unknown, name: string) => unknown;
  parameter: (value: unknown, name: string) => unknown;
  secret: (value: unknown) => unknown;
}

const plain = (value: unknown) => value;
const encodeHeader = (value: unknown, name: string) =>
  value && isCredentialHeader(name) ? new Secret(snapshot(value)) : value;
const CURRENT: Encoders = {
  listed: encodeHeader,
  declared: encodeHeader,
  parameter: plain,
  secret: (value) => new Secret(snapshot(value)),
};
const EARLIER: Encoders = { listed: plain, declared: digested, parameter: digested, secret: digested };

export async function readCommand<Command, Context>(
  request: GuardRequest,
  context: Context,
  options: CommonRouteOptions<Command, Context>,
): Promise<Inputs<Command>> {
  const contentType = header(request.headers, "Content-Type");
  const parsed = request.command ?? (await receiveBody(request, contentType, options));
  const body = options.rawBody
    ? { media_type: contentType ?? null, sha256: sha256(parsed as Buffer) }
    : parsed;
  const sources = { body: options.rawBody ? null : body, query: request.query, params: request.params };
  const isCompared = options.command !== undefined && hasParameters(request, options.resource);
  const original = isCompared ? copyMembers(body) : undefined;
  const { command, json, unread } = await validate(body, sources, context, options).catch((error) => {
    throw (request.rethrowsInvalid ? undefined : asInvalidField(error)) ?? error;
  });

  const ignored = new Set(options.ignore);
  const sent = parametersOf(request, unread);
  const check = isCompared ? new ParameterCheck(json, original, sent) : undefined;
  const { missing, unstated } = classify(sent, check, request, options);
  const members = unread.body
    .filter(({ path }) => !hasPath(json, path) && !path.some((name) => ignored.has(name)))
    .filter(({ path }) => admitUnlisted(options, "field", path.join(".")));

  const { listed, validated } = commandHeaders(request, options);
  const cookies = declared(request.declared?.cookies, options);
  const unreadMembers = members.map((member) => JSON.stringify(member)).sort();
  const formOf = (encoders: Encoders, extra: Parameter[], route?: string, undeclared: [string, string][] = []) => {
    const added = {
      headers: objectOf([
        ...[...validated, ...undeclared].map(([name, value]) => [name, encoders.declared(value, name)] as const),
        ...listed.map(([name, value]) => [name, encoders.listed(value, name)] as const),
      ]),
      cookies: objectOf(cookies.map(([name, value]) => [name, encoders.secret(value)])),
      unread: members.length > 0 ? encoders.secret(unreadMembers) : undefined,
      route,
    };
    return extend(json, added, extra, encoders);
  };

  const all = [...missing, ...unstated];
  const identity: Identity = {
    current: (route, undeclared) => formOf(CURRENT, all, route, undeclared),
    // Fastify's schemas now list some headers that were declared before.
    earlier: () => [formOf(EARLIER, all), formOf({ ...EARLIER, listed: digested }, all)],
  };
  if (unstated.length > 0) identity.shortForm = { command: formOf(EARLIER, missing) };
  return { command, identity };
}

async function receiveBody(request: GuardRequest, type: string | undefined, options: BodyOptions): Promise<unknown> {
  const source = typeof request.body === "function" ? await request.body() : request.body;
  const parsed = await readBody(source, type, options, declaresBody(request.headers));
  request.onBody?.(parsed);
  return parsed;
}

function hasParameters({ url, params, hiddenParams = [] }: GuardRequest, resource: string): boolean {
  const inResource = parameters(resource);
  return (
    /[?#]/.test(url) ||
    hiddenParams.length > 0 ||
    Object.keys(params ?? {}).some((name) => !inResource.includes(name))
  );
}

function parametersOf(request: GuardRequest, unread: Record<"query" | "params", Member[]>): Parameter[] {
  const describe = (source: Parameter["source"], name: string, values: string[]): Parameter => {
    const member = source === "query" ? name.replace(/(?<=.)\[.*/s, "") : name;
    const wasRead =
      source !== "hidden" &&
      Object.hasOwn(request[source] ?? {}, member) &&
      !unread[source].some(({ path }) => path[0] === member);
    return { source, name, values, wasRead };
  };
  const query = parseFields(/[?#](.*)/s.exec(request.url)?.[1] ?? "");
  return [
    ...Array.from(query, ([name, values]) => describe("query", name, values)),
    ...Object.entries(request.params ?? {}).map(([name, value]) =>
      describe("params", name, [[value].flat().join("/")]),
    ),
    ...(request.hiddenParams ?? []).map(([name, value]) => describe("hidden", name, [value])),
  ];
}

/** Finds the parameters to add. The value of an `unstated` one occurs in the command, but perhaps by chance. */
function classify<Command, Context>(
  sent: Parameter[],
  check: ParameterCheck | undefined,
  request: GuardRequest,
  options: CommonRouteOptions<Command, Context>,
): Record<"missing" | "unstated", Parameter[]> {
  const missing: Parameter[] = [];
  const unstated: Parameter[] = [];
  for (const parameter of sent) {
    const { source, name } = parameter;
    if (source === "query" && options.query?.includes(name)) {
      missing.push(parameter);
      continue;
    }
    if (options.ignore?.includes(name)) continue;
    if (source === "params" && parameters(options.resource).includes(name)) continue;

    // Reading is not enough: the function may validate a parameter and still leave it out.
    if (check?.occurs(parameter)) {
      if (!check.isStated(parameter)) unstated.push(parameter);
      continue;
    }
    if (source === "query" && !request.declared?.query?.includes(name))
      admitUnlisted(options, "query parameter", name);
    missing.push(parameter);
  }
  return { missing, unstated };
}

function extend(command: unknown, inputs: object, extra: Parameter[], { parameter }: Encoders): unknown {
  const query = extra.filter(({ source }) => source === "query");
  const params = extra.filter(({ source }) => source !== "query");
  const added = {
    ...inputs,
    query: objectOf(query.map(({ name, values }) => [name, values.map((value) => parameter(value, name))])),
    params: objectOf(params.map(({ name, values }) => [name, parameter(values[0], name)])),
  };
  return Object.values(added).some(Boolean) ? { body: command, ...added } : command;
}

/** Runs the route's `command` function, and finds the inputs that it did not read. */
async function validate<Command, Context>(
  body: unknown,
  sources: Record<"body" | "query" | "params", unknown>,
  context: Context,
  options: CommonRouteOptions<Command, Context>,
) {
  const watch = (source: unknown) => (options.command ? watchReads(source) : (): Member[] => []);
  const stop = { body: watch(sources.body), query: watch(sources.query), params: watch(sources.params) };
  let command, json, unread;
  try {
    const { command: parse } = options;
    if (isSchema(parse)) command = await applySchema(parse, body);
    else command = parse ? await parse(body, context) : (body as Command);
    // A validator that returns nothing would give all commands the same fingerprint.
    if (command === undefined)
      throw new TypeError("`command` returned nothing; return the validated command");
    json = parse ? snapshotResult(command) : snapshot(command);
  } finally {
    unread = { body: stop.body(), query: stop.query(), params: stop.params() };
  }
  return { command, json, unread };
}

/** Tells the mistakes of the route's `command` from those of the caller. */
function snapshotResult(command: unknown): unknown {
  let json;
  try {
    json = snapshot(command);
  } catch (error) {
    if (error instanceof Rejection && error.code === "inexact_number") JSON.stringify(command, checkMember);
    throw error;
  }
  JSON.stringify(command, checkMember);
  return json;
}

function checkMember(this: Record<string, unknown>, name: string, value: unknown): unknown {
  if (typeof value === "bigint") {
    throw new TypeError(
      `the command's \`${name}\` is a BigInt; return a string, and convert it in the handler`,
    );
  }
  const isConverted = typeof this[name] === "object" && this[name] !== null;
  if (isConverted && (value === undefined || (typeof value === "string" && REDACTED.test(value)))) {
    throw new TypeError(
      `the command's \`${name}\` hides its value from JSON; let its \`toJSON\` return a digest`,
    );
  }
  return value;
}

function admitUnlisted(options: { unlisted?: string }, kind: string, field: string): true {
  if (options.unlisted === "include") return true;
  throw new Rejection("unknown_field", `this route does not take the ${kind} \`${field}\`; remove it`, {
    field,
  });
}

function commandHeaders(
  request: GuardRequest,
  options: { commandHeaders?: string[]; ignore?: string[] },
): Record<"listed" | "validated", [string, unknown][]> {
  const listed = (options.commandHeaders ?? []).map((name): [string, unknown] => {
    // Node decodes headers as Latin-1; the other guards hash them as UTF-8.
    const value = header(request.headers, name);
    return [name.toLowerCase(), value === undefined ? null : decodeHeader(name, String(value))];
  });
  const validated = declared(request.declared?.headers, options).filter(([name]) => !PROTOCOL_HEADER.test(name));
  return { listed, validated };
}

function decodeHeader(field: string, value: string): string {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Buffer.from(value, "latin1"));
  } catch {
    throw new Rejection("invalid_field", `the header \`${field}\` is not valid UTF-8; encode it again`, {
      field,
    });
  }
}

function declared(inputs: object | undefined, { ignore = [] }: { ignore?: string[] }): [string, unknown][] {
  const ignored = ignore.map((name) => name.toLowerCase());
  return Object.entries(inputs ?? {})
    .filter(([name]) => !ignored.includes(name.toLowerCase()))
    .map(([name, value]: [string, unknown]) => [name, value ?? null]);
}

function hasPath(json: unknown, [name, ...rest]: string[]): boolean {
  if (name === undefined) return true;
  return (
    Object.hasOwn(Object(json) as object, name) && hasPath((json as Record<string, unknown>)[name], rest)
  );
}

function objectOf(entries: (readonly [string, unknown])[]): object | undefined {
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}
