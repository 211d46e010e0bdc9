/** The guard on PostgreSQL, for any HTTP framework. The entry point of each adapter also exports all of this. */
export type { SchemaIssue, SchemaResult, StandardSchema } from "./route/schema.js";
export type { HeaderRules } from "./write/attempt.js";
export type { BodyOptions, RequestBody } from "./route/body.js";
export type { Claim } from "./write/claim.js";
export type { RejectionCode } from "./common/codes.js";
export type {
  EndpointOptions,
  Operation,
  OperationArguments,
  OperationOptions,
  OperationRequest,
  Protocol,
  WriteOperation,
} from "./endpoint/operation.js";
export type { ListedWrite, Operations } from "./endpoint/operations.js";
export { Guard } from "./guard.js";
export type { RequestHeaders } from "./common/headers.js";
export { sendResponse } from "./common/held.js";
export type { Reseeded } from "./cluster/history.js";
export type { KeySet } from "./cluster/keys.js";
export { migrate } from "./database/migrate.js";
export { type EntityOptions, protectEntities } from "./database/typeorm-entities.js";
export type { GuardOptions } from "./common/options.js";
export type { PositionOptions, ReadOptions } from "./route/position-options.js";
export type { Version } from "./common/preconditions.js";
export type { RecordSettings } from "./write/records.js";
export { FinalRejection, Rejection } from "./common/rejection.js";
export type { GuardRequest } from "./route/request.js";
export {
  type GuardResponse,
  type HandlerResult,
  type WriteResult,
  encodeRejection,
  versionHeaders,
} from "./common/response.js";
export type {
  CommonRouteOptions,
  EffectRouteOptions,
  Method,
  ProtectedOptions,
  PublishedRoute,
  WriteRouteOptions,
} from "./route/route.js";
export { DISCOVERY_PATH, type EffectHandler, type Endpoint, RouteTable, type WriteHandler } from "./table.js";
export type { UnknownOperation } from "./write/unknown.js";
export type { GrantClaims } from "./cluster/verifier.js";
export type { Statement, Write } from "./write/write.js";
