/** The response to a JSON-RPC request, as JSON or as an event stream. */
import { createParser } from "eventsource-parser";
import { hasCredential as jsonHasCredential, isCredential } from "../common/credentials.js";
import type { GuardResponse } from "../common/response.js";
import { isRecord } from "./operations.js";

type Message = Record<string, unknown>;

/** Returns the message that responds to the request. A stream can also have notifications. */
export function responseMessage(response: GuardResponse): Message {
  const message = messagesOf(response).findLast((each) => !("method" in each));
  if (message) return message;
  throw new TypeError("the response to a write has no JSON-RPC result or error; the method must return one");
}

/** A tool of MCP returns its JSON in a string. */
export function hasCredential(response: GuardResponse): boolean {
  const isSecret = (name: string, value: unknown): boolean => {
    if (name !== "progressToken" && isCredential(name, value)) return true;
    if (typeof value === "string") return /^\s*[[{]/.test(value) && jsonHasCredential(Buffer.from(value));
    return (
      typeof value === "object" && value !== null && Object.entries(value).some((each) => isSecret(...each))
    );
  };
  return isSecret("", messagesOf(response));
}

/** A client ignores a response that does not have the ID of its request. */
export function replayWithId(response: GuardResponse, id: string | number): Buffer {
  const json = JSON.stringify({ ...responseMessage(response), id });
  return Buffer.from(isStream(response) ? `event: message\ndata: ${json}\n\n` : json);
}

function messagesOf(response: GuardResponse): Message[] {
  const texts: string[] = [];
  if (isStream(response))
    createParser({ onEvent: ({ data }) => texts.push(data) }).feed(response.body.toString());
  else texts.push(response.body.toString());

  // A replay must not round a large number.
  const keepDigits = (_name: string, value: unknown, { source = "" } = {}) =>
    typeof value === "number" && String(value) !== source ? (JSON as RawJson).rawJSON(source) : value;
  return texts
    .flatMap((text) => (/^\s*\{/.test(text) ? [JSON.parse(text, keepDigits) as unknown] : []))
    .filter(isRecord);
}

/** TypeScript's library does not declare this function. */
type RawJson = JSON & { rawJSON(text: string): unknown };

function isStream({ headers }: GuardResponse): boolean {
  return /^text\/event-stream\b/i.test(new Map(headers).get("content-type") ?? "");
}
