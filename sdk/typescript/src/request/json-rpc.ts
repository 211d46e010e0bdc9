/** The messages of JSON-RPC and MCP, as a client sees them. */
import { parseJson } from "../transport/wire.js";
import type { OutgoingRequest } from "./classify.js";

const MCP_READS = [
  ...["initialize", "ping", "server/discover", "tools/list", "prompts/list", "prompts/get", "resources/list"],
  ...["resources/read", "resources/templates/list", "resources/subscribe", "resources/unsubscribe"],
  ...["subscriptions/listen", "completion/complete", "logging/setLevel"],
];

interface Message {
  jsonrpc?: unknown;
  id?: unknown;
  method?: unknown;
  params?: { name?: unknown; _meta?: unknown } | null;
}

function messagesOf(body: unknown): Message[] {
  return (Array.isArray(body) ? body : [body]).map((each) => Object(each) as Message);
}

/** Returns whether a message of an MCP client belongs to the protocol itself, and changes nothing. */
export function isMcpProtocolRead(message: { method?: unknown }): boolean {
  const { method } = message;
  if (typeof method === "string") return MCP_READS.includes(method) || method.startsWith("notifications/");
  return method === undefined && ("result" in message || "error" in message);
}

/**
 * Returns the function for the option `read` of `guardFetch`, for the `fetch` of an MCP client.
 *
 * @param tools - The names of the tools that only read. MCP's own messages are reads too, and any other is a write.
 */
export function mcpReads(tools: readonly string[]): (request: OutgoingRequest) => boolean {
  if (!Array.isArray(tools)) throw new TypeError("`mcpReads` takes a list of tool names");
  const names = new Set<unknown>(tools);
  const isRead = (message: Message) =>
    message.method === "tools/call" ? names.has(message.params?.name) : isMcpProtocolRead(message);

  return ({ method, headers, body }) => {
    if (method === "DELETE") return body === "" && headers.has("Mcp-Session-Id");
    const messages = messagesOf(parseJson(body));
    return (
      method === "POST" && messages.length > 0 && messages.every((it) => it.jsonrpc === "2.0" && isRead(it))
    );
  };
}

/** Returns a call or a batch without `id` and `params._meta`, which a retry changes. Any other body stays as it is. */
export function withoutIds(body: ArrayBuffer): Buffer {
  const bytes = Buffer.from(body);
  if (!bytes.includes('"jsonrpc"')) return bytes;
  const parsed = parseExactly(bytes);
  const calls = messagesOf(parsed);
  if (!calls.every(({ jsonrpc, method }) => jsonrpc === "2.0" && typeof method === "string")) return bytes;

  for (const call of calls) {
    delete call.id;
    if (typeof call.params === "object") delete call.params?._meta;
  }
  return Buffer.from(JSON.stringify(parsed));
}

/** As numbers, two large IDs could become equal. */
function parseExactly(bytes: Buffer): unknown {
  try {
    return JSON.parse(bytes.toString(), (_, value: unknown, context?: { source?: string }) =>
      typeof value === "number" ? { "\0number": context?.source } : value,
    );
  } catch {
    return undefined;
  }
}

/** Restores the 200 of a failed call that a guard has rolled back, because MCP clients show a tool's error only then. */
export async function forMcpClient(response: Response): Promise<Response> {
  if (response.status !== 422) return response;
  const isStream = response.headers.get("Content-Type")?.startsWith("text/event-stream");
  if (!isStream && messagesOf(parseJson(await response.clone().text()))[0]?.jsonrpc !== "2.0")
    return response;
  const restored = new Response(response.body, { headers: response.headers });
  return Object.defineProperty(restored, "url", { value: response.url });
}
