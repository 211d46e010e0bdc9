/**
 * The comment that tags the statements of an agent's request. The database rejects a tagged change of a protected
 * row unless its transaction has an admitted write. A wrong tag therefore causes an error, and never moves a statement.
 */
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { createHash } from "node:crypto";
import type { Pool } from "pg";
import { debugGuard } from "../common/diagnostics.js";
import { loadedModules, ownerOf } from "../common/modules.js";
import type { CommitCount } from "./commit-count.js";
import type { Send } from "./queries.js";

const COMMENT = "/*ringfence:agent*/ ";
/** The methods through which `pg` reports to a query object, such as a cursor. */
const HANDLERS = [
  "handleDataRow",
  "handlePortalSuspended",
  "handleCommandComplete",
  "handleReadyForQuery",
  "handleError",
];

/** The owner of the statements in an asynchronous context. */
export interface Tag {
  /** It is asked for each statement, because a request can authenticate late, and its context can outlive it. */
  isSet(): boolean;
  /** Sees the error of a tagged statement before its caller does. */
  onError?(this: void, error: unknown): void;
  /** Sees the text of a tagged statement. */
  onStatement?(text: string): void;
  /** Sees the statements of a person's handler. */
  commits?: CommitCount;
}

interface Config {
  text?: string;
  name?: string;
  submit?: unknown;
  callback?: unknown;
  cursor?: Config;
}

type Driver = { Client?: { prototype: object }; Pool?: { prototype: object } };

const tags = new AsyncLocalStorage<Tag | undefined>();
const patched = new WeakSet<object>();
/** The texts of each client's named statements, because a later call may have only the name. */
const texts = new WeakMap<object, Map<string, string>>();

export function withTag<T>(tag: Tag | undefined, work: () => T): T {
  return tags.getStore() === tag ? work() : tags.run(tag, work);
}

/** Returns the tag that a statement would get now. */
export function activeTag(): Tag | undefined {
  const tag = tags.getStore();
  return tag?.isSet() ? tag : undefined;
}

/** Patches the pool's copy of `pg`, and every other one that is loaded, because an ORM can bring its own. */
export function patchDrivers(pool: Pool): void {
  const own = { Pool: { prototype: pool }, Client: (pool as Driver).Client };
  const native = loadedModules<Driver["Client"]>("pg/lib/native/client.js").map((Client): Driver => ({
    Client,
  }));
  for (const driver of [own, ...native, ...loadedModules<Driver | undefined>("pg/lib/index.js")]) {
    patch(ownerOf(driver?.Pool?.prototype, "newClient"), { connect });
    patch(ownerOf(driver?.Client?.prototype, "getTypeParser"), { connect, query });
  }
}

/** Makes a query object call its listeners in the present context, and not in that of its connection. */
export function keepContext(object: object, onError?: Tag["onError"]): void {
  const members = object as Record<string, unknown>;
  for (const name of HANDLERS) {
    if (typeof members[name] !== "function") continue;
    members[name] = inContext(members[name], name === "handleError" ? onError : undefined);
  }
}

type Replacement = (client: object, parameters: unknown[], original: Send) => unknown;

/** The original runs without a tag, because a connection keeps the context that has opened it. */
function patch(prototype: object | undefined, replacements: Record<string, Replacement>): void {
  if (!prototype || patched.has(prototype)) return;
  patched.add(prototype);
  debugGuard("patched pg's `%s`", prototype.constructor.name);

  const methods = prototype as Record<string, Send>;
  for (const [name, replacement] of Object.entries(replacements)) {
    const method = methods[name]!;
    methods[name] = function (this: object, ...parameters) {
      return replacement(this, parameters, (...call) => withTag(undefined, () => method.apply(this, call)));
    };
  }
}

function connect(_target: object, parameters: unknown[], original: Send): unknown {
  return original(...parameters.map((parameter) => inContext(parameter)));
}

function query(client: object, [given, ...rest]: unknown[], original: Send): unknown {
  // The driver has its own error for a missing query.
  if (!given) return original(given, ...rest);
  const [config, tag] = [given as string | Config, activeTag()];
  const onError = tag?.onError;

  if (typeof config !== "string") {
    if (config.submit && tag) keepContext(config, onError);
    const hasCallback = rest.some((parameter) => typeof parameter === "function");
    if (!config.submit && config.callback && !hasCallback) rest = [rest[0], config.callback];
  }
  const onResult = tags.getStore()?.commits?.note(client, typeof config === "string" ? config : config.text);
  const result = original(
    rewritten(client, config, tag !== undefined),
    ...rest.map((parameter) => inContext(parameter, onError, onResult)),
  ) as Partial<Promise<unknown>> | undefined;

  if (onResult && result?.then) return result.then((value) => (onResult(value), value));
  if (!onError || result === config || !result?.catch) return result;
  return result.catch((error) => {
    onError(error);
    throw error;
  });
}

/** A busy pool calls back in the context that has released a connection, which is that of another request. */
function inContext(
  parameter: unknown,
  onError?: Tag["onError"],
  onResult?: (result: unknown) => void,
): unknown {
  if (typeof parameter !== "function") return parameter;
  const resource = new AsyncResource("ringfence");
  return function (this: unknown, ...results: unknown[]) {
    if (results[0]) onError?.(results[0]);
    else onResult?.(results[1]);
    return resource.runInAsyncScope(parameter as Send, this, ...results);
  };
}

function rewritten(client: object, config: string | Config, isTagged: boolean): string | Config {
  const text = typeof config === "string" ? config : textOf(client, config);
  if (typeof text !== "string") return config;
  if (isTagged) tags.getStore()?.onStatement?.(text);
  if (typeof config === "string") return isTagged ? COMMENT + text : config;

  // A prepared statement keeps its text, so it needs a second name. PostgreSQL compares only 63 bytes of a name.
  const name = isTagged && config.name && createHash("sha256").update(config.name).digest("base64url");
  const changes = isTagged ? { text: COMMENT + text, ...(name && { name: `ringfence_${name}` }) } : { text };
  if (config.submit) {
    // The caller listens to a cursor or a stream itself, so it cannot be copied.
    if (isTagged) Object.assign(config.cursor ?? config, changes);
    return config;
  }
  if (changes.text === config.text) return config;

  // The objects of SQL template libraries have accessors, which a plain copy would lose.
  const members = {
    ...Object.getOwnPropertyDescriptors(config),
    ...Object.getOwnPropertyDescriptors(changes),
  };
  return Object.create(Object.getPrototypeOf(config) as object, members) as Config;
}

function textOf(client: object, { text, name, cursor }: Config): string | undefined {
  if (!name) return text ?? cursor?.text;
  if (!texts.has(client)) texts.set(client, new Map());
  const known = texts.get(client)!;
  if (text && !known.has(name)) known.set(name, text);
  return text ?? known.get(name);
}
