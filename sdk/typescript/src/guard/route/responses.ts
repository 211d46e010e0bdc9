/** The parts of a response that follow from the route's declaration. */
import { MissingVersion } from "../common/preconditions.js";
import { Rejection } from "../common/rejection.js";
import { RESOURCE_HEADER } from "../common/replays.js";
import { type GuardResponse, encodeRejection } from "../common/response.js";
import { isAboutPositions } from "../database/verdict.js";
import { mayDescribeUnnamedRow } from "../upgrade/responses.js";
import type { Attempt } from "../write/attempt.js";
import type { PublishedRoute } from "./route.js";

/** Names the route's resource on a successful write, unless the response may describe another one. */
export function namingResource(
  response: GuardResponse,
  attempt: Attempt,
  route: PublishedRoute,
): GuardResponse {
  const headers = new Map(response.headers);
  if (response.status >= 400 || attempt.preview) return response;
  if (route.creates && attempt.protection && !headers.has("ringfence-version")) {
    // The handler has not created exactly one resource, so the stored name is only the route's placeholder.
    return { ...response, headers: response.headers.filter(([name]) => name !== RESOURCE_HEADER) };
  }
  if (headers.has(RESOURCE_HEADER)) return response;
  if (route.creates || mayDescribeUnnamedRow(attempt, headers)) return response;
  return { ...response, headers: [...response.headers, [RESOURCE_HEADER, attempt.resource]] };
}

/** Rethrows other errors, for the application's error handling. */
export function rejectionResponse(
  error: unknown,
  route: PublishedRoute,
  resourceOf: () => string | undefined,
): GuardResponse {
  if (!(error instanceof Rejection)) {
    // Express treats `undefined` and "route" as a request to try the next route, which may be unguarded.
    throw error && typeof error === "object"
      ? (error as Error)
      : new Error(`a guarded route threw ${String(error)}`);
  }
  const isConflict = error.code === "stale_version" || error.code === "stale_fence";
  const members = isConflict ? { resolver: route.conflicts } : {};
  const needsRead = error.code === "stale_version" || error instanceof MissingVersion;
  const resource = needsRead && !isAboutPositions(error) ? resourceOf() : undefined;
  if (resource === undefined) return encodeRejection(error, members);

  const response = encodeRejection(error, { ...members, resource: error.members.resource ?? resource });
  response.headers.push([RESOURCE_HEADER, resource]);
  return response;
}
