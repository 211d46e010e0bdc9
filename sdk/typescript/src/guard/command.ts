/** The command of a request. Every input that can change the effect is part of it, or is rejected. */
import { createHash } from "node:crypto";
import { snapshot } from "./attempt.js";
import { declaresBody, readBody } from "./body.js";
import { parseFields } from "./form.js";
import { header } from "./headers.js";
import { type Member, watchReads } from "./reads.js";
import { Rejection } from "./rejection.js";
import type { GuardRequest } from "./request.js";
import { type CommonRouteOptions, PROTOCOL_HEADER, parameters } from "./route.js";
import { applySchema, asInvalidField, isSchema } from "./schema.js";

/** A preview shows the command, and an approver reads it. */
export const SECRET_NAME = /authorization|cookie|api[-_]?key|token|secret|password/i;
/** The JSON form of the usual secret types. It would give all secrets the same fingerprint. */
const REDACTED = /^(\*+|[<[](redacted|secret|hidden)[>\]]|redacted)$/i;

export interface Inputs<Command> {
  /** The handler's argument. */
  command: Command;
  /** The value to fingerprint: the command, together with the inputs that it does not account for. */
  identity: unknown;
}

export async function readCommand<Command, Context>(
  request: GuardRequest,
  context: Context,
  options: CommonRouteOptions<Command, Context>,
): Promise<Inputs<Command>> {
  const contentType = header(request.headers, "Content-Type");
  const source = typeof request.body === "function" ? await request.body() : request.body;
  const parsed = await readBody(source, contentType, options, declaresBody(request.headers));
  request.onBody?.(parsed);
  const body = options.rawBody
    ? { media_type: contentType ?? null, sha256: sha256(parsed as Buffer) }
    : parsed;
  const sources = { body: options.rawBody ? null : body, query: request.query, params: request.params };
  const inBody = request.hiddenParams?.length && options.command ? leaves(body).map(String) : [];
  const { command, json, unread } = await validate(body, sources, context, options).catch((error) => {
    throw (request.rethrowsInvalid ? undefined : asInvalidField(error)) ?? error;
  });

  const ignored = new Set(options.ignore);
  const values = new Set(leaves(json).map(String));
  // Reading is not enough: the function may validate a parameter and still leave it out.
  const accountsFor = (source: "query" | "params", name: string, sent: unknown[]) =>
    options.command !== undefined &&
    Object.hasOwn(sources[source] ?? {}, name) &&
    !unread[source].some(({ path }) => path[0] === name) &&
    sent.every((value) => appears(String(value), values));

  const query = [...parseFields(/[?#](.*)/s.exec(request.url)?.[1] ?? "")].filter(([name, sent]) => {
    if (options.query?.includes(name)) return true;
    if (ignored.has(name) || accountsFor("query", name.replace(/(?<=.)\[.*/s, ""), sent)) return false;
    return request.declared?.query?.includes(name) || admitUnlisted(options, "query parameter", name);
  });
  const inResource = parameters(options.resource);
  const params = Object.entries(request.params ?? {})
    .map(([name, value]) => [name, [value].flat().join("/")] as const)
    .filter(
      ([name, value]) =>
        !inResource.includes(name) && !ignored.has(name) && !accountsFor("params", name, [value]),
    );
  // Reads of a hidden parameter cannot be watched, so `command` must have added its value to those of the body.
  const isAdded = (value: string) =>
    options.command !== undefined && count(value, leaves(json).map(String)) > count(value, inBody);
  params.push(
    ...(request.hiddenParams ?? []).filter(([name, value]) => !ignored.has(name) && !isAdded(value)),
  );
  const members = unread.body
    .filter(({ path }) => !path.some((name) => ignored.has(name)) && !hasPath(json, path))
    .filter(({ path }) => admitUnlisted(options, "field", path.join(".")));

  const added = {
    headers: objectOf(commandHeaders(request, options)),
    cookies: objectOf(
      declared(request.declared?.cookies, options).map(([name, value]) => [name, digest(value)]),
    ),
    query: objectOf(query.map(([name, sent]) => [name, sent.map((value) => conceal(name, value))])),
    params: objectOf(params.map(([name, value]) => [name, conceal(name, value)])),
    unread: members.length > 0 ? digest(members.map((member) => JSON.stringify(member)).sort()) : undefined,
  };
  return { command, identity: Object.values(added).some(Boolean) ? { body: json, ...added } : json };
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
): [string, unknown][] {
  const listed = (options.commandHeaders ?? []).map((name): [string, unknown] => {
    // Node decodes headers as Latin-1; the other guards hash them as UTF-8.
    const value = header(request.headers, name);
    return [name.toLowerCase(), value === undefined ? null : decodeHeader(name, String(value))];
  });
  const validated = declared(request.declared?.headers, options)
    .filter(([name]) => !PROTOCOL_HEADER.test(name))
    .map(([name, value]): [string, unknown] => [name, conceal(name, value)]);
  return [...validated, ...listed];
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

/** Allows for the usual conversions: to a number, to a boolean and to a list. */
function appears(text: string, values: Set<string>): boolean {
  const forms = [text, String(Number(text)), { 1: "true", 0: "false" }[text] ?? text];
  return forms.some((form) => values.has(form)) || text.split(",").every((item) => values.has(item));
}

function count(text: string, values: string[]): number {
  return values.filter((value) => appears(text, new Set([value]))).length;
}

function leaves(json: unknown): unknown[] {
  return json !== null && typeof json === "object" ? Object.values(json).flatMap(leaves) : [json];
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

function conceal(name: string, value: unknown): unknown {
  return value !== null && SECRET_NAME.test(name) ? digest(value) : value;
}

function digest(value: unknown): string {
  return `sha256:${sha256(typeof value === "string" ? value : JSON.stringify(snapshot(value)))}`;
}

function sha256(data: string | Uint8Array): string {
  return createHash("sha256").update(data).digest("hex");
}
