/** The forms of a command, and the choice of the one whose fingerprint identifies an attempt. */
import { createHmac, randomBytes } from "node:crypto";
import { fingerprint } from "../../common/fingerprint.js";
import { Secret, conceal } from "../common/credentials.js";
import { Rejection } from "../common/rejection.js";
import { wasCredentialName } from "../upgrade/credential-names.js";
import type { Attempt } from "./attempt.js";

/** A command, together with the inputs that it does not account for. */
export interface Identity {
  /** Returns it with its credentials marked or in plain text, and with the name of its route if one is given. */
  current(route?: string): unknown;
  /** Returns the forms that it had before 0.2.0. */
  earlier(): unknown[];
  /** The command without the parameters whose values occur in it, if there are any. */
  shortForm?: { command: unknown };
}

const LACKS_ROUTE =
  "another route has the same resource and action, so the approved command must have `route`; request approval " +
  "for the `command` of `approval_required`, or give each route its own action";

/**
 * Sets an attempt's command and fingerprint. If the command has a credential, it sets `lacksKey`, and must be called
 * again with the database's key.
 */
export function identify(attempt: Attempt, commandKey?: Buffer): void {
  const { identity, isShared, routeName, approval } = attempt;
  attempt.commandKey = commandKey;
  attempt.lacksKey = false;
  const command = concealed(attempt, identity.current(isShared ? routeName : undefined));
  const full = { command, fingerprint: fingerprintOf(attempt, command) };
  const approved = approval?.fingerprint;
  if (approved && approved !== full.fingerprint && !attempt.lacksKey) {
    if (fingerprintsOf(attempt, isShared ? routeName : undefined).includes(approved)) {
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
  return [...new Set([...fingerprintsOf(attempt), ...fingerprintsOf(attempt, attempt.routeName)])];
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
