/** Recognizes credentials by their names. All guards share the lists in sdk/vectors/credentials.json. */

export const ENDINGS = [
  "accesskey",
  "apikey",
  "apikeyhash",
  "passphrase",
  "passwd",
  "passwdhash",
  "password",
  "password1",
  "password2",
  "passwordagain",
  "passwordconfirm",
  "passwordconfirmation",
  "passworddigest",
  "passwordhash",
  "passwordrepeat",
  "passwordsalt",
  "privatekey",
  "pwdhash",
  "pwhash",
  "secret",
  "secrethash",
  "secretkey",
  "sessionkey",
  "token",
  "tokendigest",
  "tokenhash",
];
/** The exceptions: tokens that name a position in a list or identify a request, and give no access. */
export const PUBLIC_ENDINGS = [
  "backwardtoken",
  "clientrequesttoken",
  "continuationtoken",
  "continuetoken",
  "cursortoken",
  "deltatoken",
  "fencingtoken",
  "forwardtoken",
  "idempotencytoken",
  "nexttoken",
  "pagetoken",
  "paginationtoken",
  "pagingtoken",
  "previoustoken",
  "prevtoken",
  "resumetoken",
  "skiptoken",
  "startingtoken",
  "starttoken",
  "synctoken",
];
export const HEADER_WORDS = ["auth", "authorization", "cookie", "key", "password", "secret", "signature", "token"];

/** An input that is a credential whatever its name. */
export class Secret {
  constructor(readonly value: unknown) {}
}

/** Replaces each `Secret`, and each member with the name of a credential, by the result of `hide`. */
export function conceal(value: unknown, hide: (secret: unknown) => unknown, isListed = isCredentialName): unknown {
  if (value instanceof Secret) return hide(value.value);
  if (Array.isArray(value)) return value.map((item) => conceal(item, hide, isListed));
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, item]) => [
      name,
      item instanceof Secret || !isCredential(name, item, isListed) ? conceal(item, hide, isListed) : hide(item),
    ]),
  );
}

/** Returns whether a JSON body has a credential at any depth. */
export function hasCredential(body: Uint8Array): boolean {
  let isFound = false;
  try {
    JSON.parse(new TextDecoder().decode(body), (name, value: unknown) => {
      isFound ||= isCredential(name, value);
      return value;
    });
  } catch {
    return false;
  }
  return isFound;
}

export function isCredential(name: string, value: unknown, isListed = isCredentialName): boolean {
  // A member such as `"has_password": true` reveals nothing.
  return !(value == null || typeof value === "boolean" || value === "") && isListed(name);
}

export function fold(name: string): string {
  return name.replace(/[^A-Za-z0-9]/g, "").toLowerCase();
}

export function isCredentialName(name: string): boolean {
  const folded = fold(name);
  const isEnding = (ending: string) => folded.endsWith(ending);
  return ENDINGS.some(isEnding) && !PUBLIC_ENDINGS.some(isEnding);
}

export function isCredentialHeader(name: string): boolean {
  const isListed = (word: string) => HEADER_WORDS.some((ending) => word.endsWith(ending));
  return isCredentialName(name) || name.toLowerCase().split(/[-_]/).some(isListed);
}
