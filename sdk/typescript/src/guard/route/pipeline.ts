/** The steps of an agent's write, from its headers to its response. Routes and the operations of endpoints share them. */
import { HeldResponse } from "../common/held.js";
import { routeId, routeName } from "../common/replays.js";
import { type GuardResponse, type HandlerResult, type WriteResult, asResult } from "../common/response.js";
import type { Guard } from "../guard.js";
import type { ReadPositions } from "../protection/positions.js";
import type { WriteHandler } from "../table.js";
import { type Attempt, type Change, type HeaderRules, authenticate, buildAttempt } from "../write/attempt.js";
import type { Engine } from "../write/engine.js";
import { checkNotInner } from "../write/inner-routes.js";
import { arrivalOf } from "../write/recent.js";
import { checkingReads, noteHeaderRead } from "../write/unapproved-reads.js";
import { readCommand } from "./command.js";
import { furtherOf } from "./further.js";
import { HeaderReads } from "./header-reads.js";
import { GUARD_HEADER } from "./lookup.js";
import { type PositionOptions, independenceOf } from "./position-options.js";
import { RequestTag } from "./request-tags.js";
import type { GuardRequest } from "./request.js";
import { namingResource, rejectionResponse } from "./responses.js";
import {
  type CommonRouteOptions,
  type PublishedRoute,
  type WriteRouteOptions,
  isProtected,
  resourceOf,
  validResourceOf,
  wrongSpelling,
} from "./route.js";
import { isSchema } from "./schema.js";
import type { SharedApprovals } from "./shared-approvals.js";

/** Calls a function of the route, and returns the response that it produced. */
type Respond = (handler: () => HandlerResult | Promise<HandlerResult>) => Promise<WriteResult>;

export interface Pipeline<Command, Context> {
  rules: HeaderRules;
  change: Pick<Change, "alone" | "effect" | "idleTimeoutMs" | "checkPositions" | "summary">;
  execute(attempt: Attempt, command: Command, context: Context, respond: Respond): Promise<GuardResponse>;
}

/** The parts of a route table that its writes use. */
export interface Services {
  guard: Guard;
  positions: ReadPositions;
  approvals: SharedApprovals;
  hasLookups: boolean;
}

/** A route, or one write to an endpoint. */
export interface Declaration<Command, Context> {
  route: PublishedRoute;
  options: CommonRouteOptions<Command, Context> & PositionOptions<Command>;
  pipeline: Pipeline<Command, Context>;
  /** The undeclared headers that the handler has read in this process. */
  knownHeaders: Set<string>;
  undecidedRoute: string | undefined;
  /** The entry in `approvals`. */
  sharedAs: PublishedRoute | undefined;
  operation?: {
    name: string;
    resource: string;
    failed: Change["hasFailed"];
    hasCredential: Change["hasCredential"];
  };
}

/** Returns the pipeline of a write to the guard's database. */
export function writePipeline<Command, Context>(
  engine: Engine,
  route: PublishedRoute,
  options: WriteRouteOptions<Command, Context>,
  handler: WriteHandler<Command, Context>,
): Pipeline<Command, Context> {
  const { transaction, alone, idleTimeoutMs, positions } = options;
  return {
    rules: { ...options, versioned: route.versioned },
    change: { alone, idleTimeoutMs, checkPositions: positions || undefined, summary: route.summary },
    execute: (attempt, command, context, respond) =>
      engine.execute(
        attempt,
        (write) => respond(() => handler(write, command, context)),
        transaction && ((work) => transaction(work, context)),
      ) as Promise<GuardResponse>,
  };
}

export async function serveWrite<Command, Context>(
  { guard, positions, approvals, hasLookups }: Services,
  declaration: Declaration<Command, Context>,
  request: GuardRequest,
  context: Context,
): Promise<GuardResponse> {
  const { route, options, pipeline, knownHeaders, undecidedRoute, operation } = declaration;
  const held = request.response && new HeldResponse(request.response);
  const headerReads = new HeaderReads(request, options, knownHeaders);
  const added: GuardResponse["headers"] = [["ringfence-retry", `same-key; for_ms=${route.retry.for_ms}`]];
  const validResource = () => operation?.resource ?? validResourceOf(request.params, options);
  let response;
  try {
    checkNotInner();
    const credentials = await authenticate(guard, request.headers, pipeline.rules, validResource);
    if (options.positions) positions.checkArrivals();
    const account = guard.accounts.ofWrite(context);
    if (credentials.keyWarning) added.push(["ringfence-key-warning", credentials.keyWarning]);
    const inputs = await headerReads.account(() => readCommand(request, context, options));
    const command = (request.command ? request.command.arguments : inputs.command) as Command;
    const derived =
      options.addActions || options.covers
        ? await furtherOf(options, request, command, guard.engine.report)
        : undefined;
    const independence = options.disregardsIndependent
      ? await independenceOf(options, command, guard.engine.report)
      : undefined;
    const attempt = buildAttempt(credentials, {
      alone: pipeline.change.alone,
      summary: pipeline.change.summary,
      effect: pipeline.change.effect,
      idleTimeoutMs: pipeline.change.idleTimeoutMs,
      protection: isProtected(options) || undefined,
      atomic: options.atomic,
      undecidedRoute,
      endTag: (RequestTag.find(context) ?? RequestTag.find(request.response?.req))?.end,
      account,
      request: context,
      resource: operation?.resource ?? resourceOf(request.params, options),
      action: options.action,
      further: derived?.further,
      checkPositions: pipeline.change.checkPositions,
      disregardsIndependent: independence?.disregardsIndependent,
      failure: wrongSpelling(request.params, options) ?? derived?.failure ?? independence?.failure,
      identity: inputs.identity,
      undeclared: headerReads,
      storeResponse: options.storeResponse,
      hasFailed: operation?.failed,
      hasCredential: operation?.hasCredential,
      isShared: approvals.has(declaration.sharedAs),
      hasShortForms: typeof options.command === "function" && !isSchema(options.command),
      businessKey: options.businessKey?.(command, context),
      ...originOf(request, route.method, operation?.name),
    });
    const respond: Respond = (run) =>
      checkingReads(attempt, () =>
        headerReads.observe(
          async () => (held ? held.run(run) : asResult(await run())),
          (name) => noteHeaderRead(attempt, name),
        ),
      );
    response = namingResource(await pipeline.execute(attempt, command, context, respond), attempt, route);
  } catch (error) {
    response = rejectionResponse(error, route, validResource);
  } finally {
    held?.release();
    // An error response of the application needs them too.
    if (!response && request.response?.headersSent === false) {
      for (const [name, value] of added) request.response.setHeader(name, value);
    }
  }
  const hasOutcome = response.headers.some(([name]) => name === "ringfence-outcome");
  if (hasOutcome && (request.hasLookups ?? hasLookups)) added.push([GUARD_HEADER, guard.lookups.id]);
  return { ...response, headers: [...response.headers, ...added] };
}

function originOf(
  request: GuardRequest,
  method: string,
  operation: string | undefined,
): Pick<Change, "method" | "route" | "routeId" | "routeName" | "arrivedAt"> {
  const { url, params = {}, hiddenParams = [], response } = request;
  const path = url.replace(/[?#].*/s, "");
  const values = [...Object.entries(params), ...hiddenParams].flatMap(([, value]) => value ?? []).map(String);
  const name = routeName(method, path, values) + (operation === undefined ? "" : ` ${operation}`);
  return {
    method,
    route: path,
    routeId: routeId(name),
    routeName: name,
    arrivedAt: arrivalOf(response),
  };
}
