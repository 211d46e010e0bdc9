/** The functions of a GraphQL endpoint. They need the package `graphql`. */
import { OperationTypeNode } from "graphql";
import type { GuardResponse } from "./common/response.js";
import { type Operation, type OperationRequest, type Protocol, writeByGet } from "./endpoint/operation.js";
import { type Operations, OperationTable, isRecord, readBatch } from "./endpoint/operations.js";
import { Mutation } from "./graphql/mutation.js";
import { checkUrl, parametersOf, readDocument } from "./graphql/request.js";
import { isRead } from "./protection/caching.js";

export { isGraphqlRead } from "../request/graphql.js";

/**
 * Returns the `operation` and `failed` of a GraphQL endpoint. Every query is a read, and a response with `errors` has
 * failed.
 *
 * An agent cannot send several mutations at once, a mutation by GET or in a batch, a persisted query or an upload.
 *
 * @param mutations - The mutations that agents may use, by the name of their field.
 */
export function graphql(mutations: Operations): Protocol {
  const table = new OperationTable(mutations, "mutation");

  function operationOf(parameters: unknown, isGet = false): Operation {
    const document = readDocument(parameters);
    if (document.operation.operation !== OperationTypeNode.MUTATION) return { read: true };

    const { name, args, selection, selectsCredential } = new Mutation(document);
    if (isGet) throw writeByGet(name);
    const operation = table.find(name, args);
    return "name" in operation
      ? { ...operation, selection, hasCredential: () => selectsCredential }
      : operation;
  }

  function operation({ method, url, body }: OperationRequest): Operation | undefined {
    if (isRead(method)) return operationOf(parametersOf(url, body), true);
    if (method !== "POST") return undefined;
    checkUrl(url);
    return Array.isArray(body) ? readBatch(body, operationOf) : operationOf(body);
  }

  return { operation, failed, writes: table.writes };
}

function failed({ body }: GuardResponse): boolean {
  // The parser's own error would quote the body.
  const result: unknown = /^\s*\{/.test(body.toString()) && JSON.parse(body.toString());
  if (!isRecord(result))
    throw new TypeError("a mutation's response is not a JSON object; do not stream or defer it");
  return Array.isArray(result.errors) && result.errors.length > 0;
}
