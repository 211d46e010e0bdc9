/** The distinction between agents and the application's other users. */
import type { RequestHeaders } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";

export class Accounts {
  constructor(private readonly agent: ((request: unknown) => unknown) | undefined) {}

  /** Whether the application also has callers that are not agents. */
  get isShared(): boolean {
    return this.agent !== undefined;
  }

  isPerson(headers: RequestHeaders, request: unknown): boolean {
    if (!this.isShared || hasGuardHeader(headers)) return false;
    return this.#nameOf(request) === undefined;
  }

  /** Returns whether a request that may not have authenticated has shown itself to be an agent's. */
  isKnownAgent(headers: RequestHeaders, request: unknown): boolean {
    if (hasGuardHeader(headers)) return true;
    let account;
    try {
      account = this.agent?.(request);
    } catch (error) {
      if (isClientError(error)) return false;

      // Even a `TypeError` can mean an outage, if middleware has failed to load the session.
      throw new Error(
        `the guard's \`agent\` function failed (${String(error)}), so this write may be an agent's; if the ` +
          "request has not authenticated yet, return `undefined` or throw an error with `status: 401`",
        { cause: error },
      );
    }
    return this.#validate(account) !== undefined;
  }

  /** Returns the account that owns a write's key. Callers without one would get each other's responses. */
  ofWrite(request: unknown): string | undefined {
    const account = this.#nameOf(request);
    if (account !== undefined || !this.isShared) return account;
    throw new Rejection(
      "forbidden",
      "the request has a grant, but does not come from an agent account; authenticate as one",
    );
  }

  /** Returns the account of a read or a lookup, or "" if the caller is not known to be an agent. */
  ofRead(request: unknown): string | undefined {
    if (!this.isShared) return undefined;
    try {
      return this.#nameOf(request) ?? "";
    } catch {
      // The function may rely on the authentication of a write route, which has not run.
      return "";
    }
  }

  /** Returns whether a read gets the guard's ETag. The guard would ignore a person's `If-Match`. */
  getsVersion(headers: RequestHeaders, request: unknown): boolean {
    return isAgentRead(headers) || this.ofRead(request) !== "";
  }

  #nameOf(request: unknown): string | undefined {
    return this.#validate(this.agent?.(request));
  }

  #validate(account: unknown): string | undefined {
    if (account == null) return undefined;
    if (typeof account === "string" && account !== "") return account;

    // Taking `false` or a promise for a person would let an agent write unchecked.
    if (account instanceof Promise) account.catch(() => undefined);
    throw new TypeError(
      "`agent` must synchronously return the name of the agent's account, or `undefined` for other callers",
    );
  }
}

/** Returns whether an error blames the request. A timeout or a rate limit says nothing about the caller. */
function isClientError(error: unknown): boolean {
  const members = Object(error) as { status?: unknown; statusCode?: unknown };
  const status = [members.status, members.statusCode].find((each) => typeof each === "number");
  return status !== undefined && status >= 400 && status < 500 && status !== 408 && status !== 429;
}

export function hasGuardHeader(headers: RequestHeaders): boolean {
  return Object.keys(headers).some((name) => /^ringfence-/i.test(name));
}

/** The gateway's reads have only headers that do not get an undeclared POST rejected. */
export function isAgentRead(headers: RequestHeaders): boolean {
  return Object.keys(headers).some((name) => /^(want-)?ringfence-/i.test(name));
}
