/** A person's write to a protected route. The guard checks nothing, but agents must learn of its commits and its effect. */
import type { OutgoingHttpHeaders, ServerResponse } from "node:http";
import { sha256 } from "../../common/hash.js";
import { isCredentialHeader } from "../common/credentials.js";
import { header } from "../common/headers.js";
import { addedHeaders, override } from "../common/held.js";
import { Rejection } from "../common/rejection.js";
import { sentHeaders } from "../common/replays.js";
import { type GuardResponse, encodeRejection, withOutcome } from "../common/response.js";
import type { Step } from "../database/batch.js";
import { call } from "../database/calls.js";
import { CommitCount } from "../database/commit-count.js";
import { asRejection, isOutage } from "../database/database.js";
import { withTag } from "../database/tags.js";
import { DEADLINE_MS, callAlone } from "../database/transactions.js";
import { type Refusal, type StoredResult, rejectionFor } from "../database/verdict.js";
import type { Guard } from "../guard.js";
import { encodeBusinessKey } from "../write/attempt.js";
import { storedResponse } from "../write/records.js";
import { readCommand } from "./command.js";
import { RequestTag } from "./request-tags.js";
import type { GuardRequest } from "./request.js";
import { type EffectRouteOptions, validResourceOf } from "./route.js";

const FORM = /^application\/x-www-form-urlencoded\b/i;
const MULTIPART = /^multipart\//i;

type Method = (...parameters: unknown[]) => unknown;

/** The database's permission for a person's effect. It has an `attempt` if the effect has a record. */
interface Permission {
  verdict: "permitted";
  attempt?: object;
}

/** Stores the outcome of a person's effect, which is unknown without a status. It never fails. */
export type EndEffect = (response: Partial<GuardResponse>) => Promise<void>;

export class People {
  /** The routes that are recorded, or are being recorded. */
  readonly #noted = new Set<string>();

  constructor(private readonly guard: Guard) {}

  /** Records the route if the request commits twice. The request neither waits for that nor fails with it. */
  countCommits(route: string, request: unknown): void {
    const tag = RequestTag.find(request);
    if (!tag || this.#noted.has(route)) return;
    tag.commits = new CommitCount(() => void withTag(undefined, () => this.#note(route)));
  }

  async #note(route: string): Promise<void> {
    if (this.#noted.has(route)) return;
    this.#noted.add(route);

    const { engine } = this.guard;
    const isRecorded = await this.#call(call("ringfence.close_route", { undecided_route: route })).catch(
      (error) => engine.report(`failed to record that ${route} commits more than once`, error),
    );
    if (isRecorded)
      engine.warnOnce(`${route} commits more than once, so it refuses agents until you set \`atomic\``);
    else this.#noted.delete(route);
  }

  /** Returns the response to a request whose handler must not run, or else the function that ends its effect. */
  async claimEffect<Command, Context>(
    method: string,
    options: EffectRouteOptions<Command, Context>,
    request: GuardRequest,
    context: Context,
  ): Promise<GuardResponse | EndEffect> {
    // An invalid request is left to the handler, which has its own errors for people.
    const resource = validResourceOf(request.params, options);
    if (!resource) return () => Promise.resolve();

    const { engine, tenant, cluster } = this.guard;
    const effect = {
      // People are served before the guard has reached its cluster.
      cluster: cluster || undefined,
      tenant,
      resource,
      action: options.action,
      deadline_ms: options.deadlineMs,
      retention_ms: engine.settings.retentionMs,
      now_unix_ms: engine.settings.clock?.(),
      ...(await keysOf(method, options, request, context)),
    };
    let verdict: Permission | StoredResult | Refusal;
    try {
      verdict = await this.#call(call("ringfence.claim_personal_effect", { effect: JSON.stringify(effect) }));
    } catch (error) {
      const busy = "the database is unavailable and nothing was done; retry the request";
      const rejection = asRejection(error) ?? (isOutage(error) && new Rejection("busy", busy));
      if (rejection) return encodeRejection(rejection);
      throw error;
    }

    if (verdict.verdict === "refused") return encodeRejection(rejectionFor(verdict));
    if (verdict.verdict === "permitted")
      return (response) => this.#end(verdict, response, options.storeResponse);
    const { status, headers, body, outcome } = verdict;
    return withOutcome({ status, headers: sentHeaders(headers), body: Buffer.from(body, "base64") }, outcome);
  }

  async #end(
    permission: Permission,
    { status, headers = [], body }: Partial<GuardResponse>,
    storeResponse?: boolean,
  ): Promise<void> {
    const { engine } = this.guard;
    const response = permission.attempt && status && body ? { status, headers, body } : undefined;
    const stored = storedResponse(response, engine.settings, storeResponse);
    const end = call("ringfence.end_personal_effect", {
      verdict: JSON.stringify(permission),
      of_status: status ?? null,
      of_headers: stored.headers,
      of_body: stored.body,
    });
    // The effect has happened, so its caller must get the response. The record then expires as unknown.
    await this.#call(end).catch((error) =>
      engine.report("failed to record the outcome of a person's effect", error),
    );
    engine.activity.note();
  }

  #call<T>(step: Step): Promise<T> {
    return withTag(undefined, () => callAlone<T>(this.guard.engine.pool, step, DEADLINE_MS));
  }
}

async function keysOf<Command, Context>(
  method: string,
  options: EffectRouteOptions<Command, Context>,
  request: GuardRequest,
  context: Context,
): Promise<object> {
  const { headers, url } = request;
  const key = headers["idempotency-key"]?.toString();
  if (!key && !options.businessKey) return {};

  let body: unknown;
  let businessKey: string | undefined;
  const contentType = header(headers, "Content-Type") ?? "";
  // Only the handler can parse an upload, so the guard must not consume one.
  if (options.rawBody || !MULTIPART.test(contentType)) {
    const onBody = (decoded: unknown) => {
      body = decoded;
      request.onBody?.(decoded);
    };
    try {
      const form = !options.rawBody && FORM.test(contentType);
      const { command } = await readCommand({ ...request, onBody }, context, { ...options, form });
      const parts = options.businessKey?.(command, context);
      businessKey = parts === undefined ? undefined : encodeBusinessKey([parts].flat());
    } catch {
      // The handler gets the invalid request.
    }
  }

  // The digest includes the credentials, because the guard cannot otherwise tell one person from another.
  const names = Object.keys(headers).filter((name) => name !== "idempotency-key" && isCredentialHeader(name));
  const credentials = names.sort().map((name) => [name, headers[name]]);
  const content = JSON.stringify([method, url, body, credentials], (_, value: unknown) =>
    typeof value === "bigint" ? String(value) : value,
  );
  return { key, business_key: businessKey, request: sha256(content) };
}

/**
 * Passes a copy of the response to `end`, and completes the response only afterwards. Otherwise the caller's next
 * request could find the effect still in progress. A body above `maxBytes` is left out of the copy.
 */
export function endWithResponse(res: ServerResponse, maxBytes: number, end: EndEffect): void {
  const original = {
    writeHead: res.writeHead.bind(res) as Method,
    write: res.write.bind(res) as Method,
    end: res.end.bind(res) as Method,
  };
  const chunks: Buffer[] = [];
  let size = 0;
  let headers: GuardResponse["headers"] | undefined;

  // Middleware that compresses the body sets its headers later, and they do not describe these chunks.
  const noteHeaders = (given?: OutgoingHttpHeaders) =>
    (headers ??= addedHeaders({}, { ...res.getHeaders(), ...given }).map(([name, value]) => [
      name.toLowerCase(),
      value,
    ]));
  const noteChunk = ([chunk, encoding]: unknown[]) => {
    noteHeaders();
    if (size > maxBytes || (typeof chunk !== "string" && !ArrayBuffer.isView(chunk))) return;
    chunks.push(
      Buffer.from(chunk as string, (typeof encoding === "string" ? encoding : "utf8") as BufferEncoding),
    );
    size += chunks.at(-1)!.length;
  };

  override(res, {
    writeHead: (...parameters: unknown[]) => {
      const given = parameters.at(-1);
      noteHeaders(
        typeof given === "object" && !Array.isArray(given) ? (given as OutgoingHttpHeaders) : undefined,
      );
      return original.writeHead(...parameters);
    },
    write: (...parameters: unknown[]) => (noteChunk(parameters), original.write(...parameters)),
    end: (...parameters: unknown[]) => {
      if (res.writableEnded) return res;
      noteChunk(parameters);

      // Meanwhile, the application must take the response for sent. Its head leaves only with the body.
      if (!res.headersSent) res.writeHead(res.statusCode);
      const resume = override(res, { writableEnded: true });
      const body = size > maxBytes ? undefined : Buffer.concat(chunks);
      end({ status: res.statusCode, headers, body })
        .then(() => (resume(), original.end(...parameters)))
        .catch((error: Error) => res.destroy(error));
      return res;
    },
  });
}
