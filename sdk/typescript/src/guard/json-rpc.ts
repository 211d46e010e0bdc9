/** The functions of a JSON-RPC endpoint, and of an MCP server on Streamable HTTP. */
import { isMcpProtocolRead } from "../request/json-rpc.js";
import {
  type Operation,
  type OperationRequest,
  type Protocol,
  unknownOperation,
} from "./endpoint/operation.js";
import {
  type Operations,
  OperationTable,
  allowOnly,
  invalid,
  isRecord,
  readBatch,
} from "./endpoint/operations.js";
import { hasCredential, replayWithId, responseMessage } from "./endpoint/rpc-responses.js";

export { mcpReads } from "../request/json-rpc.js";

/** A retry may use another session. The last two repeat parts of the body. */
const MCP_HEADERS = ["mcp-session-id", "mcp-protocol-version", "last-event-id", "mcp-method", "mcp-name"];
const CALL = ["name", "arguments", "_meta"];
const READ = { read: true } as const;

interface Call {
  id?: unknown;
  method: string;
  params?: unknown;
}

/**
 * Returns the `operation` and `failed` of a JSON-RPC endpoint. A response with `error` has failed.
 *
 * An agent cannot send a write in a batch, or a call without `id`. A replay has the retry's `id`.
 *
 * @param methods - The methods that agents may call, including those that read.
 */
export function jsonRpc(methods: Operations): Protocol {
  const table = new OperationTable(methods, "method");

  function operationOf(message: unknown): Operation {
    const { id, method, params } = readCall(message);
    const args = isRecord(params)
      ? Object.fromEntries(Object.entries(params).filter(([name]) => name !== "_meta"))
      : (params ?? {});
    return withId(table.find(method, args), id);
  }

  return {
    operation: (request) => (request.method === "POST" ? ofBody(request, operationOf) : undefined),
    failed: (response) => responseMessage(response).error != null,
    writes: table.writes,
  };
}

/**
 * Returns the `operation` and `failed` of an MCP server. The protocol's own methods are reads. A call has failed if
 * it returns `error` or `isError`, or asks for input.
 *
 * An agent cannot send a write in a batch, a call without `id`, or a task.
 *
 * @param tools - The tools that agents may call, including those that read.
 */
export function mcp(tools: Operations): Protocol {
  const table = new OperationTable(tools, "tool");

  function operationOf(message: unknown): Operation {
    // This is the client's response to a request of the server.
    if (isRecord(message) && !("method" in message)) {
      allowOnly(Object.keys(message), ["jsonrpc", "id", "result", "error"]);
      return READ;
    }

    const { id, method, params } = readCall(message);
    if (isMcpProtocolRead({ method })) return READ;
    if (method !== "tools/call") throw unknownOperation(`the method \`${method.slice(0, 128)}\``);
    return withId(toolOf(table, params), id);
  }

  return {
    operation(request) {
      if (request.method === "POST") return ofBody(request, operationOf);
      // These open the session's event stream, and end the session.
      return request.body === null && ["GET", "HEAD", "DELETE"].includes(request.method) ? READ : undefined;
    },
    failed(response) {
      const { error, result } = responseMessage(response);
      const { isError, resultType } = isRecord(result) ? result : {};
      return error != null || isError === true || (resultType ?? "complete") !== "complete";
    },
    writes: table.writes,
  };
}

function toolOf(table: OperationTable, params: unknown): Operation {
  if (!isRecord(params) || typeof params.name !== "string")
    throw invalid("params", "`tools/call` names no tool; set `params.name`");
  const operation = table.find(params.name, params.arguments ?? {});

  // With `task`, a tool would run after its response, when the guard no longer sees its statements.
  const isWrite = "name" in operation;
  allowOnly(Object.keys(params), isWrite ? CALL : [...CALL, "inputResponses", "requestState"]);
  return isWrite ? { ...operation, ignore: [...(operation.ignore ?? []), ...MCP_HEADERS] } : operation;
}

function ofBody({ body }: OperationRequest, operationOf: (message: unknown) => Operation): Operation {
  return Array.isArray(body) ? readBatch(body, operationOf) : operationOf(body);
}

function readCall(message: unknown): Call {
  const members = isRecord(message) ? message : {};
  allowOnly(Object.keys(members), ["jsonrpc", "id", "method", "params"]);
  if (typeof members.method !== "string")
    throw invalid("method", "`method` is missing; send a JSON-RPC request");
  return { ...members, method: members.method };
}

function withId(operation: Operation, id: unknown): Operation {
  // A server acknowledges a notification before it runs the method, and the guard then no longer sees its statements.
  if (typeof id !== "string" && typeof id !== "number")
    throw invalid("id", "the guard cannot check a notification; give the request an `id`");
  if (!("name" in operation)) return operation;
  return { ...operation, hasCredential, replay: (response) => replayWithId(response, id) };
}
