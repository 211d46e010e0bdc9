/** The guard on PostgreSQL. `ringfence/express` exports all of this, and the routes. */
export type { RejectionCode } from "./codes.js";
export { Guard } from "./guard.js";
export type { KeySet } from "./keys.js";
export { migrate } from "./migrate.js";
export type { GuardOptions } from "./options.js";
export type { Version } from "./preconditions.js";
export { FinalRejection, Rejection } from "./rejection.js";
export { type WriteResult, versionHeaders } from "./response.js";
export type { GrantClaims } from "./verifier.js";
export type { Statement, Write } from "./write.js";
