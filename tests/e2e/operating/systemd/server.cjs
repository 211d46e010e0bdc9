// An MCP server whose tools wait, crash or exhaust the memory. It keeps its files in its home directory.
const fs = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout } = require("node:timers/promises");

process.chdir(require("node:os").homedir());

const tools = {
  async wait() {
    fs.appendFileSync("calls", "call\n");
    while (!fs.existsSync("finish")) await setTimeout(200);
  },
  save() {
    fs.writeFileSync("saved", "");
    fs.chownSync("saved", process.getuid(), process.getgid());
  },
  crash: () => process.kill(process.pid, "SIGSEGV"),
  grow() {
    for (const kept = []; ; ) kept.push(Buffer.alloc(1 << 24, 1));
  },
};

const methods = {
  initialize: ({ protocolVersion }) => ({
    protocolVersion,
    capabilities: { tools: {} },
    serverInfo: { name: "test", version: "1" },
  }),
  "tools/list": () => ({ tools: Object.keys(tools).map((name) => ({ name, inputSchema: { type: "object" } })) }),
  async "tools/call"({ name }) {
    await tools[name]();
    return { content: [{ type: "text", text: "completed" }] };
  },
};

createInterface(process.stdin).on("line", async (line) => {
  const { id, method, params } = JSON.parse(line);
  if (id === undefined) return;
  const error = { code: -32601, message: "unknown method" };
  const response = method in methods ? { result: await methods[method](params) } : { error };
  console.log(JSON.stringify({ jsonrpc: "2.0", id, ...response }));
});
