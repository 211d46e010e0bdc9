/** The names that 0.2.0 has concealed. Its records and approvals have others, such as `github_token`, as they are. */
import { fold } from "../common/credentials.js";

const EARLIER_NAME = new RegExp(
  "^token$|(password([12]|again|confirm|confirmation|repeat)?|passwd|passphrase|secret" +
    "|(access|api|private|secret|session)key|(access|api|auth|bearer|invite|refresh|reset|session)token)$",
);

export function wasCredentialName(name: string): boolean {
  return EARLIER_NAME.test(fold(name));
}
