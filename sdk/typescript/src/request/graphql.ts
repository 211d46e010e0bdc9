/** GraphQL requests, as a client sees them. Only `ringfence/graphql` loads this module. */
import { getOperationAST, OperationTypeNode, parse } from "graphql";
import { parseJson } from "../transport/wire.js";
import type { OutgoingRequest } from "./classify.js";

/**
 * The function for the option `read` of `guardFetch`, for a GraphQL client.
 *
 * It returns true for a query, a subscription or a batch of those. Any other request is a write.
 */
export function isGraphqlRead({ body }: OutgoingRequest): boolean {
  const requests = [parseJson(body)].flat();
  return requests.length > 0 && requests.every(isRead);
}

function isRead(request: unknown): boolean {
  const { query, operationName } = Object(request) as Record<string, unknown>;
  const name = operationName ?? "";
  if (typeof query !== "string" || typeof name !== "string") return false;
  try {
    const operation = getOperationAST(parse(query, { noLocation: true }), name || undefined)?.operation;
    return operation === OperationTypeNode.QUERY || operation === OperationTypeNode.SUBSCRIPTION;
  } catch {
    return false;
  }
}
