// Sends Node's connections to upstreams to `ringfence exec`. Most of Node's clients ignore HTTPS_PROXY.
"use strict";
const net = require("node:net");
const tls = require("node:tls");

/** @type {{ socket: string, hosts: { name: string, port: number | null, hasBuckets: boolean }[] }} */
const { socket, hosts } = require("./node.json");

/** @param {{ host?: string, port?: number | string, path?: string, socket?: unknown }} options */
function isUpstream(options) {
  if (typeof options !== "object" || options === null || options.path || options.socket) return false;
  const host = String(options.host ?? "localhost").toLowerCase();
  return hosts.some(
    ({ name, port, hasBuckets }) =>
      (host === name || (hasBuckets && host.endsWith(`.${name}`))) &&
      (port === null || port === Number(options.port) || [port, Number(options.port)].every(isDefaultPort)),
  );
}

/** @param {number} port */
function isDefaultPort(port) {
  return port === 80 || port === 443;
}

// A TLS socket chooses between TCP and a pipe before it connects.
const connectTls = tls.connect;
tls.connect = (options, ...rest) => connectTls(isUpstream(options) ? { ...options, path: socket } : options, ...rest);

const connect = net.Socket.prototype.connect;
net.Socket.prototype.connect = function (...args) {
  // `net.connect` passes its arguments as one array.
  const given = Array.isArray(args[0]) ? args[0] : args;
  if (!(this instanceof tls.TLSSocket) && isUpstream(given[0])) given[0] = { ...given[0], path: socket };
  return connect.apply(this, args);
};
