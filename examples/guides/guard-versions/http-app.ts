// A guarded service without an adapter. It matches the path, passes the request with its unread body to the route's
// endpoint, and serves lookups and the list of guarded routes. The endpoint's second argument goes to the handler.

import { createServer } from "node:http";
import { DISCOVERY_PATH, RouteTable, encodeRejection, sendResponse } from "ringfence/guard";
import { guard } from "./db.js";
import { EDIT, saveNote } from "./notes.js";

const table = new RouteTable<{ id: string }>(guard);
const putNote = table.write("PUT", "/notes/:id", EDIT, (write, { text }, { id }) => saveNote(write, id, text));
const idOf = (url: string) => /^\/notes\/([\w-]+)(\?|$)/.exec(url)?.[1];
const lookUp = table.lookups((method, url) => (method === "PUT" && idOf(url) ? putNote : undefined));

createServer(async (req, res) => {
  const found = await lookUp(req);
  if (found) return sendResponse(res, found);
  const { url = "", headers, method } = req;
  if (url === DISCOVERY_PATH) return res.setHeader("content-type", "application/json").end(JSON.stringify(table.discovery()));
  const id = idOf(url);
  if (method !== "PUT" || !id) {
    const rejection = table.checkUndeclared(req, { id: "" });
    return rejection ? sendResponse(res, encodeRejection(rejection)) : res.writeHead(404).end();
  }
  try {
    sendResponse(res, await putNote({ url, headers, params: { id }, body: req }, { id }));
  } catch (error) {
    console.error(error);
    res.writeHead(500).end();
  }
}).listen(8080, "127.0.0.1");
