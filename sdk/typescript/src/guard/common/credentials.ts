/** Recognizes credentials by their names. All guards share the lists in sdk/vectors/credentials.json. */

// Unlike these, a name such as `next_page_token` or `idempotency_key` is not that of a secret.
export const NAMES = ["token"];
export const ENDINGS = [
  "accesskey",
  "accesstoken",
  "apikey",
  "apitoken",
  "authtoken",
  "bearertoken",
  "invitetoken",
  "passphrase",
  "passwd",
  "password",
  "password1",
  "password2",
  "passwordagain",
  "passwordconfirm",
  "passwordconfirmation",
  "passwordrepeat",
  "privatekey",
  "refreshtoken",
  "resettoken",
  "secret",
  "secretkey",
  "sessionkey",
  "sessiontoken",
];
export const HEADER_WORDS = ["auth", "authorization", "cookie", "key", "password", "secret", "signature", "token"];

/** An input that is a credential whatever its name. */
export class Secret {
  constructor(readonly value: unknown) {}
}

/** Replaces each `Secret`, and each member with the name of a credential, by the result of `hide`. */
export function conceal(value: unknown, hide: (secret: unknown) => unknown): unknown {
  if (value instanceof Secret) return hide(value.value);
  if (Array.isArray(value)) return value.map((item) => conceal(item, hide));
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, item]) => [
      name,
      item instanceof Secret || !isCredential(name, item) ? conceal(item, hide) : hide(item),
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

function isCredential(name: string, value: unknown): boolean {
  // A member such as `"has_password": true` reveals nothing.
  return !(value == null || typeof value === "boolean" || value === "") && isCredentialName(name);
}

function isCredentialName(name: string): boolean {
  const folded = name.replace(/[^A-Za-z0-9]/g, "").toLowerCase();
  return NAMES.includes(folded) || ENDINGS.some((ending) => folded.endsWith(ending));
}

export function isCredentialHeader(name: string): boolean {
  const isListed = (word: string) => HEADER_WORDS.some((ending) => word.endsWith(ending));
  return isCredentialName(name) || name.toLowerCase().split(/[-_]/).some(isListed);
}
