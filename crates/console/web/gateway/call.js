// Reads what the gateway records in the command and the result of an operation.

import { ExactNumber } from "../lib/json.js";

const MARKER = "$gateway";

/** @typedef {[name: string, value: string]} Pair */

/**
 * The request as the gateway describes it for approvers. Names and values come from the agent.
 * @typedef {object} View
 * @property {string} [summary]
 * @property {string} [request]
 * @property {Pair[]} [headers]
 * @property {string} [host]
 * @property {string} [account]
 * @property {string} [command_line]
 * @property {string} [tool]
 * @property {string} [description] The text with which an MCP server describes the tool.
 * @property {number} [body_bytes]
 * @property {string} [body_type]
 * @property {Pair[]} [fields]
 * @property {string} [text]
 * @property {string[]} [hidden]
 * @property {string[]} [missing]
 * @property {string[]} [warnings]
 * @property {string} [run_name]
 * @property {string[]} [diff] The lines of a unified diff. Only approvers and auditors get it.
 * @property {{scopes: string[], actions: string[], objects: number}} [allowance] One that would cover the request.
 */

/**
 * @typedef {object} Call
 * @property {unknown} command The stored command.
 * @property {boolean} isRedacted Whether the viewer's role may not read the request.
 * @property {boolean} isLegacy Whether a gateway that records no view claimed the operation.
 * @property {string} [request] The method and path at the gateway.
 * @property {Pair[]} headers
 * @property {View} [view] Absent if the operation needed no approval.
 * @property {Record<string, unknown>} selected The fields that the route's `show` selects.
 */

/**
 * Returns the call that a command describes, or `undefined` if it is not a gateway's.
 *
 * The cluster reserves the marker only as the member that sorts first. An agent can put it behind another member,
 * and can send `$request` freely.
 * @param {any} command
 * @returns {Call | undefined}
 */
export function gatewayCall(command) {
  if (Object.keys(command ?? {}).sort()[0] !== MARKER) return undefined;
  const { [MARKER]: marker, $request: recorded, ...selected } = command;
  return {
    command,
    isRedacted: marker === null,
    isLegacy: recorded === undefined,
    request: marker?.request,
    headers: recorded?.view?.headers ?? Object.entries(marker?.headers ?? {}),
    view: recorded?.view,
    selected,
  };
}

/**
 * @param {unknown} value
 * @param {string} pointer
 * @returns {[pointer: string, value: unknown][]}
 */
function leaves(value, pointer) {
  const members = value instanceof Object && !(value instanceof ExactNumber) ? Object.entries(value) : [];
  if (members.length === 0) return [[pointer, value]];
  return members.flatMap(([name, member]) =>
    leaves(member, `${pointer}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`),
  );
}

/**
 * Turns the form field `a[b]` into `/a/b`.
 * @param {string} name
 */
const formPointer = (name) => `/${name.replace(/\[([^\]]*)\]/g, "/$1")}`;

/**
 * Returns whether `show` selected a value that the view does not list, as when the view is absent or shortened.
 * @param {Call} call
 */
export function hasUnlistedSelection({ selected, view }) {
  /** @type {(leaf: [string, unknown]) => boolean} */
  const isListed = ([pointer, value]) =>
    (view?.fields ?? []).some(([name, text]) =>
      name === pointer
        ? text === (value instanceof ExactNumber ? value.source : JSON.stringify(value))
        : text === value && formPointer(name) === pointer,
    );
  return Object.keys(selected).length > 0 && !leaves(selected, "").every(isListed);
}

/**
 * @typedef {object} Unconfirmed
 * @property {number} status
 * @property {string} [location]
 * @property {Pair[]} headers
 * @property {string} [text]
 * @property {string} [base64]
 * @property {boolean} [incomplete] Whether the response stopped before its end.
 */

/**
 * Returns the upstream's response that left a gateway operation unknown, if one was recorded.
 * @param {any} operation
 * @returns {Unconfirmed | undefined}
 */
export function unconfirmedResponse({ command, result }) {
  const stored = gatewayCall(command) && result?.body?.unconfirmed;
  if (!stored) return undefined;
  /** @type {Pair[]} */
  const headers = Object.entries(stored.headers ?? {}).flatMap(([name, values]) =>
    [values].flat().map((value) => /** @type {Pair} */ ([name, value])),
  );
  const location = headers.find(([name]) => name === "location")?.[1] ?? result.reference;
  return { ...stored, status: result.status, location, headers };
}
