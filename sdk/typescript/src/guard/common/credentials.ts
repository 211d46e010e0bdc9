/** Recognizes credentials by their names. All guards share the lists in sdk/vectors/credentials.json. */

// Unlike these, a name such as `next_page_token` or `idempotency_key` is not that of a secret.
export const NAMES = ["token"];
export const ENDINGS = [
  "accesstoken",
  "apikey",
  "apitoken",
  "authtoken",
  "bearertoken",
  "passphrase",
  "passwd",
  "password",
  "privatekey",
  "refreshtoken",
  "secret",
  "secretaccesskey",
  "secretkey",
  "sessionkey",
  "sessiontoken",
];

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
  if (value === null || typeof value === "boolean" || value === "") return false;
  const folded = name.replace(/[^A-Za-z0-9]/g, "").toLowerCase();
  return NAMES.includes(folded) || ENDINGS.some((ending) => folded.endsWith(ending));
}
