/** The forms of a command, and the choice of the one whose fingerprint identifies an attempt. */
import { createHmac, randomBytes } from "node:crypto";
import { fingerprint } from "../../common/fingerprint.js";
import { Secret, conceal, isCredentialHeader } from "../common/credentials.js";
import { Rejection } from "../common/rejection.js";
import { wasCredentialName } from "../upgrade/credential-names.js";
import type { Attempt } from "./attempt.js";

/** A command, together with the inputs that it does not account for. */
export interface Identity {
  /**
   * Returns it with its credentials flagged or in plain text, and with the name of its route and further headers if
   * given.
   */
  current(route?: string, undeclared?: [name: string, value: string][]): unknown;
  /** Returns the forms that it had before 0.2.0. */
  earlier(): unknown[];
  /** The command without the parameters whose values occur in it, if there are any. */
  shortForm?: { command: unknown };
}

/** The headers of a request that its route does not declare, and that may change its effect. */
export interface UndeclaredHeaders {
  sent: ReadonlyMap<string, string>;
  /** Returns those among them that the route's handler is known to read. */
  knownNames(): string[];
  /** Returns the text to store with the response: a digest of those that the handler has read, and their names. */
  summary(): string | undefined;
  matches(summary: string): boolean;
}

const MAX_SUBSETS = 256;
const LACKS_ROUTE =
  "another route has the same resource and action, so the approved command must have `route`; request approval " +
  "for the `command` of `approval_required`, or give each route its own action";

/**
 * Sets an attempt's command and fingerprint. If the command has a credential, it sets `lacksKey`, and must be called
 * again with the database's key.
 */
export function identify(attempt: Attempt, commandKey?: Buffer): void {
  const { identity, isShared, routeName, approval, undeclared } = attempt;
  attempt.commandKey = commandKey;
  attempt.lacksKey = false;
  // The handler may read such a header, and its transaction is then no place to fetch the key.
  if (!commandKey && undeclared && (attempt.mayNeedApproval || attempt.preview)) {
    attempt.lacksKey = [...undeclared.sent.keys()].some(isCredentialHeader);
  }

  attempt.addedHeaders = (attempt.mayNeedApproval && undeclared?.knownNames()) || [];
  let full = formOf(attempt, attempt.addedHeaders);
  const approved = approval?.fingerprint;
  if (approved && approved !== full.fingerprint && !attempt.lacksKey) {
    attempt.addedHeaders = headersBehind(attempt, approved);
    full = formOf(attempt, attempt.addedHeaders);
    if (full.fingerprint === approved || fingerprintsOf(attempt, isShared ? routeName : undefined).includes(approved)) {
      full.fingerprint = approved;
    } else if (isShared && fingerprintsOf(attempt).includes(approved)) {
      attempt.failure ??= new Rejection("approval_mismatch", LACKS_ROUTE);
    }
  }

  const short = identity.shortForm?.command;
  Object.assign(attempt, full);
  attempt.forms = identity.shortForm && {
    full,
    short: { command: concealed(attempt, short), fingerprint: fingerprintOf(attempt, short) },
  };
}

/** Returns every fingerprint that the record of this command can have. A route may have been added or removed since. */
export function storedFingerprints(attempt: Attempt): string[] {
  const ofRoute = (route?: string) => [
    ...fingerprintsOf(attempt, route),
    ...headerSubsets(attempt).map((names) => formOf(attempt, names, route ?? null).fingerprint),
  ];
  return [...new Set([...ofRoute(), ...ofRoute(attempt.routeName)])];
}

/** Returns the command that a preview or a rejection shows, once the handler has read further headers. */
export function withReadHeaders(attempt: Attempt): Pick<Attempt, "command" | "fingerprint"> {
  const { addedHeaders = [], undeclared } = attempt;
  const further = undeclared?.knownNames().filter((name) => !addedHeaders.includes(name)) ?? [];
  return further.length > 0 ? formOf(attempt, [...addedHeaders, ...further]) : attempt;
}

function formOf(
  attempt: Attempt,
  headers: string[],
  route = attempt.isShared ? attempt.routeName : null,
): Pick<Attempt, "command" | "fingerprint"> {
  const added = headers.map((name): [string, string] => [name, attempt.undeclared!.sent.get(name)!]);
  const command = concealed(attempt, attempt.identity.current(route ?? undefined, added));
  return { command, fingerprint: fingerprintOf(attempt, command) };
}

/** Returns the undeclared headers with which the command has that fingerprint, if there are any. */
function headersBehind(attempt: Attempt, wanted: string): string[] {
  return headerSubsets(attempt).find((names) => formOf(attempt, names).fingerprint === wanted) ?? [];
}

/** Returns the headers that another process may have added to the command: all of them, or a few. */
function headerSubsets({ undeclared }: Attempt): string[][] {
  const names = [...(undeclared?.sent.keys() ?? [])];
  const subsets = names.map((name) => [name]);
  // The loop also visits the subsets that it appends, so they grow in size.
  for (const subset of subsets) {
    if (subsets.length >= MAX_SUBSETS) return [names, ...subsets];
    subsets.push(...names.slice(names.indexOf(subset.at(-1)!) + 1).map((name) => [...subset, name]));
  }
  return subsets;
}

/** A client that computes the command has its credentials in plain text. */
function fingerprintsOf(attempt: Attempt, route?: string): string[] {
  const current = attempt.identity.current(route);
  const forms = [concealed(attempt, current), concealed(attempt, current, wasCredentialName), revealed(current), ...(route ? [] : attempt.identity.earlier())];
  return forms.map((command) => fingerprintOf(attempt, command));
}

function concealed(attempt: Attempt, command: unknown, isListed?: (name: string) => boolean): unknown {
  const hide = (secret: unknown) => {
    attempt.lacksKey = !attempt.commandKey;
    // With the principal, no other caller can use the guard to test guesses.
    const message = fingerprintOf(attempt, [attempt.grant.principal, revealed(secret)]);
    return { hmac: createHmac("sha256", attempt.commandKey ?? randomBytes(32)).update(message).digest("hex") };
  };
  return conceal(command, hide, isListed);
}

function revealed(command: unknown): unknown {
  return JSON.parse(JSON.stringify(command, (_, value: unknown) => (value instanceof Secret ? value.value : value)));
}

function fingerprintOf({ grant, resource, action }: Attempt, command: unknown): string {
  return fingerprint({ tenant: grant.tenant, resource, action, command });
}
