// An MCP server. Each request has its own server, whose tools pass that request to `guard.db`.
import { toNodeHandler } from "@modelcontextprotocol/node";
import { McpServer, createMcpHandler } from "@modelcontextprotocol/server";
import express, { type Request } from "express";
import { guardRoutes } from "ringfence/express";
import { mcp } from "ringfence/json-rpc";
import { z } from "zod";
import { guard, resolvers } from "./notes.js";

const result = (note: object) => ({ content: [{ type: "text" as const, text: JSON.stringify(note) }] });

function serverOf(req: Request): McpServer {
  const server = new McpServer({ name: "notes", version: "1.0.0" });
  const id = z.object({ id: z.string() });
  server.registerTool("get_note", { inputSchema: id }, async (args) => result(await resolvers.note(args)));
  server.registerTool("edit_note", { inputSchema: id.extend({ text: z.string() }) }, async (args) =>
    result(await resolvers.editNote(args, req)),
  );
  return server;
}

const tools = mcp({
  get_note: { read: true },
  edit_note: { action: "edit", resource: ({ id }) => `note/${id}` },
});

const app = express();
guardRoutes(app, guard).endpoint("/mcp", { prefix: "note", ...tools }, (req, res) =>
  toNodeHandler(createMcpHandler(() => serverOf(req)))(req, res),
);
app.listen(8080, "127.0.0.1");
