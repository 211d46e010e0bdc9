// Sends Node's connections to upstreams to `ringfence exec`. Most of Node's clients ignore HTTPS_PROXY.
"use strict";
const fs = require("node:fs");
const net = require("node:net");
const tls = require("node:tls");

/** @type {{ socket: string, hosts: { name: string, port: number | null, hasBuckets: boolean }[] }} */
const { socket, hosts } = JSON.parse(fs.readFileSync(require.resolve("./node.json"), "utf8"));

// Options that `node:http`, `node:http2` and `fetch` pass to `connect`, unlike SSH and database clients.
const HTTP_OPTIONS = ["_agentKey", "headers", "ALPNProtocols", "highWaterMark"];

/** @param {number} port */
function isDefaultPort(port) {
  return port === 80 || port === 443;
}

/**
 * Changes the arguments of a `connect` call if they name an upstream.
 * @param {unknown[]} args
 */
function redirect(args) {
  const options = /** @type {tls.ConnectionOptions | null} */ (args[0]);
  if (typeof options !== "object" || options === null || options.path || options.socket) return;
  const host = String(options.host ?? "localhost").toLowerCase();
  const wanted = Number(options.port);
  const isHttp = isDefaultPort(wanted) || HTTP_OPTIONS.some((name) => name in options);
  const isUpstream = hosts.some(
    ({ name, port, hasBuckets }) =>
      (host === name || (hasBuckets && host.endsWith(`.${name}`))) &&
      (port === null ? isHttp : port === wanted || [port, wanted].every(isDefaultPort)),
  );
  if (isUpstream) args[0] = { ...options, path: socket };
}

// A TLS socket chooses between TCP and a pipe before it connects.
tls.connect = new Proxy(tls.connect, {
  apply(connect, self, args) {
    redirect(args);
    return Reflect.apply(connect, self, args);
  },
});

net.Socket.prototype.connect = new Proxy(net.Socket.prototype.connect, {
  apply(connect, self, args) {
    // `net.connect` passes its arguments as one array.
    if (!(self instanceof tls.TLSSocket)) redirect(Array.isArray(args[0]) ? args[0] : args);
    return Reflect.apply(connect, self, args);
  },
});
