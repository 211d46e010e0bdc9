/** The response to an agent's read whose handler has failed, because the database has rejected its change. */
import { STATUS_CODES, type ServerResponse } from "node:http";
import { Rejection } from "../common/rejection.js";
import { encodeRejection } from "../common/response.js";
import { pathOf } from "./route.js";
import type { RequestHead } from "./undeclared.js";

const METHODS = ["writeHead", "write", "end"] as const;
type Output = Record<(typeof METHODS)[number], (...parameters: unknown[]) => unknown>;

/**
 * Replaces a 500 with the cause, because an agent would keep retrying it. The application still gets the error and
 * logs it. If it recovers from the error, its response stays.
 */
export function explainFailure(res: ServerResponse, { method, url = "" }: RequestHead): void {
  const output = res as unknown as Output;
  const { writeHead, write, end } = output;
  const plain: Output = { writeHead, write, end };

  for (const name of METHODS) {
    output[name] = (...parameters) => {
      Object.assign(output, plain);
      const status = name === "writeHead" ? parameters[0] : res.statusCode;
      if (status === 500 && !res.headersSent) {
        reject(res, `${method} ${pathOf(url)}`);
        discardOutput(output);
      }
      return output[name](...parameters);
    };
  }
}

function reject(res: ServerResponse, route: string): void {
  const detail =
    `${route} changes a protected row, so agents cannot use it; the service's owner must move the change to a ` +
    "guarded route, list its column in `ignore`, or list the route in `unguarded`";
  const { status, headers, body } = encodeRejection(new Rejection("forbidden", detail, { field: "route" }));

  for (const name of res.getHeaderNames()) {
    if (name.startsWith("content-") || name === "etag") res.removeHeader(name);
  }
  for (const [name, value] of headers) res.setHeader(name, value);
  Object.assign(res, { statusCode: status, statusMessage: STATUS_CODES[status] }).end(body);
}

/** The application goes on to send its own response, and may wait for a callback. */
function discardOutput(output: Output): void {
  for (const name of METHODS) {
    output[name] = (...parameters) => {
      const callback = parameters.at(-1);
      if (typeof callback === "function") process.nextTick(callback);
      return name === "write" || output;
    };
  }
}
