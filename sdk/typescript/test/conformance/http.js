// `node:http` on the framework-neutral entry point.
import { createServer } from "node:http";
import { DISCOVERY_PATH, RouteTable, sendResponse } from "ringfence/guard";
import { EDIT, FORM, PORT, connect, edit, sqlStore } from "./_notes.js";

const { guard, notes } = await connect();
const table = new RouteTable(guard);
const handler = (write, command, { id, res }) =>
  edit(write, sqlStore(write.db), id, command, (status, body) => json(res, { status, body }));
const endpoints = {
  "PUT ": table.write("PUT", "/v1/notes/:id", EDIT, handler),
  "POST /form": table.write("POST", "/v1/notes/:id/form", FORM, handler),
  "POST /charges": table.effect("POST", "/v1/notes/:id/charges", notes.chargeOptions, notes.charge),
};

function json(res, { status = 200, headers, body }) {
  return res.writeHead(status, { ...headers, "content-type": "application/json" }).end(JSON.stringify(body));
}

const parse = (url) => /^\/v1\/notes\/([^/?]+)([^?]*)/.exec(url) ?? [];
const lookUp = table.lookups((method, url) => endpoints[`${method} ${parse(url)[2]}`]);

async function route(req, res) {
  const found = await lookUp(req);
  if (found) return sendResponse(res, found);
  const { url, headers, method } = req;
  if (url === DISCOVERY_PATH) return json(res, { body: table.discovery() });
  const [, id, rest] = parse(url);
  const name = `${method} ${rest}`;
  if (name === "GET ") return json(res, await notes.read(id));
  if (name === "GET /charges") return json(res, { body: await notes.charges(id) });
  if (!endpoints[name]) return json(res, { status: 404, body: {} });
  sendResponse(
    res,
    await endpoints[name]({ url, headers, params: { id }, body: req, response: res }, { id, res }),
  );
}

createServer((req, res) => {
  route(req, res).catch((error) => json(res, { status: 500, body: { error: error.message } }));
}).listen(PORT, "127.0.0.1");
