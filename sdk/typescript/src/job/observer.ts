/** The hooks through which an agent's tool call follows its own requests. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Prepared } from "../request/prepare.js";

/** Takes the response to a write. Returns whether it has changed the request, which must then be resent. */
export type Resend = (response: Response) => Promise<boolean>;

export interface Observer {
  hasMadeRequest: boolean;
  /** Whether the program has declared that the call's writes are guarded, so that a resend is safe. */
  isGuarded?: boolean;
  /** Whether the last request has got no response, or one that asks for a retry. */
  hasMetOutage?: boolean;
  /** Takes note of a response, without reading its body. */
  onResponse(method: string, url: string, response: Response, isGateway: boolean): void;
  /** Prepares a step's write before it is recorded. */
  onWrite?(request: Prepared, isGateway: boolean, step: string): Resend;
}

export const observers = new AsyncLocalStorage<Observer>();
