/** The guard on PostgreSQL, for any HTTP framework. The entry point of each adapter also exports all of this. */
export type { SchemaIssue, SchemaResult, StandardSchema } from "./schema.js";
export type { HeaderRules } from "./attempt.js";
export type { BodyOptions, RequestBody } from "./body.js";
export type { Claim } from "./claim.js";
export type { RejectionCode } from "./codes.js";
export { Guard } from "./guard.js";
export type { RequestHeaders } from "./headers.js";
export { sendResponse } from "./held.js";
export type { Reseeded } from "./history.js";
export type { KeySet } from "./keys.js";
export { migrate } from "./migrate.js";
export type { GuardOptions } from "./options.js";
export type { PositionOptions, ReadOptions } from "./position-options.js";
export type { Version } from "./preconditions.js";
export type { RecordSettings } from "./records.js";
export { FinalRejection, Rejection } from "./rejection.js";
export type { GuardRequest } from "./request.js";
export {
  type GuardResponse,
  type HandlerResult,
  type WriteResult,
  encodeRejection,
  versionHeaders,
} from "./response.js";
export type {
  CommonRouteOptions,
  EffectRouteOptions,
  Method,
  ProtectedOptions,
  PublishedRoute,
  WriteRouteOptions,
} from "./route.js";
export { DISCOVERY_PATH, type EffectHandler, type Endpoint, RouteTable, type WriteHandler } from "./table.js";
export type { UnknownOperation } from "./unknown.js";
export type { GrantClaims } from "./verifier.js";
export type { Statement, Write } from "./write.js";
